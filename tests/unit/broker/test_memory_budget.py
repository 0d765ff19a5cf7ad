"""A broker without a store rejects what does not fit into its memory budget."""

import pytest

from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Source, Target
from jmsish.embedded.memory_limit import cgroup_limits
from tests.support.broker.world import World, in_transaction

BODY = "x" * 10_000


@pytest.fixture(params=["configured", "derived"])
def world(request):
    return (
        World({"limits": {"max_memory": 35_000}}) if request.param == "configured" else World(available_memory=105_000)
    )


def test_sends_are_rejected_until_consumers_catch_up(world, caplog):
    peer = world.connect()
    sender = peer.sender()
    assert sender.send(*[BODY] * 3) == [[ACCEPTED]] * 3
    for (answer,) in sender.send(BODY, BODY):
        assert answer.error.condition == "amqp:resource-limit-exceeded" and "limits.max_memory" in str(answer.error)
    assert caplog.text.count("limits.max_memory") == 1
    assert peer.sender("$management").send(BODY) == [[ACCEPTED]]
    receiver = peer.receiver(credit=1)
    receiver.accept(receiver.take())
    assert sender.send(BODY) == [[ACCEPTED]]


def test_open_transactions_count(world):
    peer = world.connect()
    sender, controller = peer.sender(), peer.controller()
    txn_id = controller.declare()
    sender.send(*[BODY] * 4, state=in_transaction(txn_id), settled=True)
    assert sender.send(BODY) != [[ACCEPTED]]
    assert controller.commit(txn_id) == "amqp:transaction:rollback"
    assert sender.send(*[BODY] * 3) == [[ACCEPTED]] * 3


def test_message_larger_than_the_budget_is_refused_early(world):
    sender = world.connect().sender()
    assert sender.link.remote.max_message_size == 0
    ((answer,),) = sender.send(BODY * 4)
    assert "limits.max_memory" in str(answer.error)
    assert sender.peer.sender().send(BODY) == [[ACCEPTED]]


def test_policy_limit_is_announced_even_above_the_budget():
    world = World({"policy": {"max_message_size": 50_000}}, available_memory=105_000)
    assert world.connect().sender().link.remote.max_message_size == 50_000


def test_subscribers_of_one_topic_share_its_messages(world):
    peer = world.connect()
    for _ in range(5):
        peer.receiver(source=Source(address="news", capabilities=("topic",)))
    sender = peer.sender(target=Target(address="news", capabilities=("topic",)))
    assert sender.send(*[BODY] * 3) == [[ACCEPTED]] * 3
    assert sender.send(BODY) != [[ACCEPTED]]


def test_zero_removes_the_limit():
    world = World({"limits": {"max_memory": 0}}, available_memory=3000)
    assert world.connect().sender().send(BODY) == [[ACCEPTED]]


def test_cgroup_limits_include_ancestors_in_both_versions(tmp_path):
    for name, text in {
        "cgroup": "0::/app/worker\n4:memory:/docker/1\n5:cpu:/\n",
        "app/worker/memory.max": "max\n",
        "app/memory.max": "1000\n",
        "memory/memory.limit_in_bytes": "2000\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(cgroup_limits(tmp_path / "cgroup", tmp_path)) == [1000, 2000]
