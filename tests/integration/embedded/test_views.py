"""Every view shows the running broker, after every way of restarting, with and without a store."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import jmsish
from jmsish import EmbeddedBroker
from jmsish.broker.router.node import RouterNode
from jmsish.errors import InvalidDestinationError, JMSSecurityError, OperationTimeoutError, ResourceAllocationError
from tests.support.app import wait_for


def stop_and_start(broker):
    broker.stop()
    broker.start()


def leave_and_enter(broker):
    broker.__exit__(None, None, None)
    broker.__enter__()


def start_after_a_failure(broker):
    broker._driver.fail(ResourceAllocationError("a thread has died"))
    broker.start()


def start_at_the_second_attempt(broker):
    broker.stop()
    with EmbeddedBroker(broker.name), pytest.raises(jmsish.IllegalStateError):
        broker.start()
    broker.start()


@pytest.fixture(
    params=[EmbeddedBroker.restart, stop_and_start, leave_and_enter, start_after_a_failure, start_at_the_second_attempt]
)
def restart(request):
    return request.param


@pytest.fixture(params=["memory", "store"])
def broker(request, tmp_path):
    with EmbeddedBroker(store=tmp_path if request.param == "store" else None) as broker:
        yield broker


@pytest.fixture
def stored(tmp_path):
    with EmbeddedBroker(store=tmp_path) as broker:
        yield broker


def send(broker, address, *bodies):
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in bodies:
            jms.send(address, body)


def read_properties(view):
    names = [name for name, value in vars(type(view)).items() if isinstance(value, property) and name[0] != "_"]
    return {name: repr(getattr(view, name)) for name in names}


def test_queue_view_shows_the_running_broker(broker, restart):
    views = [broker.declare_queue("dead"), broker.queue("dead"), *broker.queues()]
    restart(broker)
    assert views[0].is_deleted == (broker.store is None)
    for view in views:
        send(broker, "dead", "a")
        view.wait_for_depth(1, timeout=0)
        assert read_properties(view) == read_properties(broker.queue("dead"))
        assert [message.body for message in view.messages()] == ["a"]
        assert view.purge() == 1


def test_exchange_view_and_prepared_freezes_act_on_the_running_broker(broker, restart):
    view = broker.declare_exchange("orders", "topic")
    freezes = {"eu": view.freeze(), "us": broker.freeze("orders")}
    send(broker, "orders/lost", "a")
    restart(broker)
    assert (view.is_deleted, view.received) == (broker.store is None, 0)
    current = broker.declare_exchange("orders", "topic")
    view.bind(broker.declare_queue("all"), "asia")
    for key, freeze in freezes.items():
        with freeze:
            assert current.is_frozen
            freeze.bind("all", key)
    send(broker, "orders/eu", "b")
    assert {binding.key for binding in current.bindings()} == {"asia", "eu", "us"}
    assert view.matched("all", "eu") == 1
    assert read_properties(view) == read_properties(current)


def test_policy_governs_the_running_broker(broker, restart):
    policy = broker.policy
    restart(broker)
    policy.declare_vhost("$default", allow_unknown_user=False)
    with pytest.raises(jmsish.JMSError, match="disallowed by local policy"):
        jmsish.connect(broker.url)
    with pytest.raises(JMSSecurityError):
        policy.permissions_for("joe")
    assert read_properties(policy) == read_properties(broker.policy)


def test_router_and_connector_show_the_running_router(restart):
    with EmbeddedBroker() as broker:
        config = {"router": {"id": "A", "mode": "interior"}, "connectors": [{"url": broker.url, "name": "main"}]}
        with EmbeddedBroker(config=config) as node:
            router = node.router
            (configured,) = router.connectors
            added = node.connector(broker.url)
            restart(node)
            wait_for(lambda: configured.is_up)
            assert not added.is_up
            assert read_properties(router) == read_properties(node.router)
            configured.close()
            assert node.router.connectors == []


def test_wait_for_an_address_continues_after_a_restart(monkeypatch):
    is_waiting = threading.Event()
    watch = RouterNode.watch
    monkeypatch.setattr(RouterNode, "watch", lambda *arguments: is_waiting.set() or watch(*arguments))
    with EmbeddedBroker(config={"router": {"id": "A", "mode": "interior"}}) as node, ThreadPoolExecutor() as pool:
        waiting = pool.submit(node.router.wait_for_address, "orders", 30)
        assert is_waiting.wait(30)
        node.restart()
        with jmsish.connect(node.url) as connection:
            connection.create_session().create_consumer("orders")
            assert waiting.exception() is None


def test_wait_for_depth_awaits_the_return_of_a_queue_that_a_restart_has_lost(monkeypatch):
    with EmbeddedBroker() as broker:
        dead = broker.declare_queue("dead")
        stop_and_start(broker)
        with pytest.raises(InvalidDestinationError):
            dead.wait_for_depth(0, timeout=0)
        pauses = SimpleNamespace(sleep=lambda seconds: send(broker, "dead", "a"))
        monkeypatch.setattr("jmsish.embedded.views.time", pauses)
        dead.wait_for_depth(1)


def test_view_of_a_deleted_queue_does_not_pass_to_a_new_one_in_the_same_run(broker):
    view = broker.declare_queue("orders")
    broker.delete_queue(view)
    broker.declare_queue("orders")
    assert view.is_deleted


def test_wait_for_depth_does_not_count_a_message_that_is_being_written(stored, monkeypatch):
    queue = stored.declare_queue("orders")
    may_write = threading.Event()
    write = stored._driver._write
    monkeypatch.setattr(stored._driver, "_write", lambda changes: may_write.wait(30) and write(changes))
    with ThreadPoolExecutor() as pool:
        pool.submit(send, stored, "orders", "a")
        wait_for(lambda: queue.depth == 1)
        with pytest.raises(OperationTimeoutError, match="1 not yet stored"):
            queue.wait_for_depth(1, timeout=0)
        may_write.set()
        queue.wait_for_depth(1)
        assert [message.body for message in queue.messages()] == ["a"]


@pytest.mark.parametrize("memory", [1, 1 << 20])
def test_snapshot_outlasts_a_purge_and_a_restart(stored, monkeypatch, memory):
    monkeypatch.setattr("jmsish.embedded.snapshots._MEMORY_BYTES", memory)
    send(stored, "orders", *"abc")
    stored.restart()
    saved = stored.queue("orders").messages()
    stored.queue("orders").purge()
    stored.restart()
    send(stored, "orders", *"xyz")
    assert [message.body for message in saved] == [*"abc"]


def test_snapshot_shows_one_moment_although_the_queue_changes_while_it_is_read(stored, monkeypatch):
    send(stored, "orders", "on disk")
    stored.restart()
    send(stored, "orders", "in memory")
    read_bodies = stored._driver.read_bodies

    def read_after_a_change(body_ids):
        stored.queue("orders").purge()
        send(stored, "orders", "later")
        return read_bodies(body_ids)

    monkeypatch.setattr(stored._driver, "read_bodies", read_after_a_change)
    assert [message.body for message in stored.queue("orders").messages()] == ["later"]
