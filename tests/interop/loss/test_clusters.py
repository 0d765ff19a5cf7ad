"""The workers of the loss matrix on clusters whose active node is killed."""

from contextlib import suppress

import pytest

import jmsish
from tests.interop.brokers import artemis_pair, rabbitmq_cluster
from tests.interop.brokers.artemis import BACKUP_ACTIVE, BACKUP_ANNOUNCED
from tests.interop.brokers.rabbitmq_release import LOST_NODE_SECONDS
from tests.interop.loss.applications import running_workers
from tests.interop.loss.declaring_shop import DeclaringShop
from tests.interop.loss.pipeline import interrupt
from tests.interop.support import TIMEOUT, failover_url, fill, wait_until

pytestmark = pytest.mark.extended


def test_artemis_failover_and_failback(tmp_path):
    """Each node advertises only the other as a failover server, so the client must remember the current one."""
    with artemis_pair(tmp_path) as (primary, backup):

        def fail_over():
            primary.kill()
            backup.wait_for_log(BACKUP_ACTIVE)

        def fail_back():
            primary.start()
            backup.wait_for_log(BACKUP_ANNOUNCED, count=2)

        with running_workers(primary, failover_url(primary, backup)) as pipelines:
            interrupt(pipelines, fail_over)
            interrupt(pipelines, fail_back)
            interrupt(pipelines, primary.kill)


@pytest.mark.timeout(1500)
def test_quorum_queues_survive_the_loss_of_each_node(tmp_path):
    """The first node starts as the leader of every queue and holds all connections."""
    with rabbitmq_cluster(tmp_path) as nodes, running_workers(nodes[0], failover_url(*nodes)) as pipelines:

        def describe_queue():
            return nodes[0].manage("GET", f"queues/%2F/{pipelines[0].source.name}")

        wait_until(lambda: len(describe_queue().get("members", ())) == 3, "three replicas")
        assert describe_queue()["leader"] == nodes[0].node_name
        for node in nodes:
            interrupt(pipelines, node.kill, LOST_NODE_SECONDS + TIMEOUT)
            node.start()


def test_messages_that_a_lost_node_held_return_and_an_exclusive_queue_keeps_their_order(tmp_path):
    def receive(consumer, count):
        return [consumer.receive(LOST_NODE_SECONDS + TIMEOUT).body for _ in range(count)]

    with rabbitmq_cluster(tmp_path) as (survivor, _, victim):
        if LOST_NODE_SECONDS:
            policy = {"pattern": "^prompt$", "definition": {"consumer-disconnected-timeout": 0}, "apply-to": "queues"}
            survivor.manage("PUT", "policies/%2F/prompt", policy)
        names = ["prompt", "default", "exclusive"]
        for name in names:
            survivor.declare_queue(name, single_active_consumer=name == "exclusive")
        with suppress(jmsish.ConnectionLostError), jmsish.connect(victim.url) as lost:
            session = lost.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            for name in names:
                fill(survivor.url, name, ["held"])
                assert receive(session.create_consumer(name), 1) == ["held"]
            victim.kill()
        for name in names:
            fill(survivor.url, name, ["later"])
        with jmsish.connect(survivor.url) as connection:
            prompt, default, exclusive = (connection.create_session().create_consumer(name) for name in names)
            assert sorted(receive(prompt, 2)) == ["held", "later"]
            if LOST_NODE_SECONDS:
                assert receive(default, 1) == ["later"]
                assert default.receive_no_wait() is None
                assert receive(default, 1) == ["held"]
            else:
                assert sorted(receive(default, 2)) == ["held", "later"]
            assert receive(exclusive, 2) == ["held", "later"]


@pytest.mark.timeout(1500)
def test_declared_queues_and_waiting_retries_survive_the_loss_of_each_node(tmp_path):
    with rabbitmq_cluster(tmp_path) as nodes, DeclaringShop(failover_url(*nodes), "shop") as shop:
        for node in nodes:
            shop.interrupt(node.kill)
            node.start()
        shop.check()
        assert {len(queue["members"]) for queue in nodes[0].manage("GET", "queues")} == {3}
