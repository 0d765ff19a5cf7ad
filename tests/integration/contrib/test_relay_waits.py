"""What the relay does while the broker or the database keeps it waiting."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish.codec.conditions import DECODE_ERROR, INTERNAL_ERROR, INVALID_FIELD, NOT_FOUND, RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Rejected
from jmsish.contrib.relay import database, group_sender, loop
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.outbox.scripted_broker import ScriptedBroker
from tests.support.scenarios.outbox.inbox_scenarios import publish
from tests.support.scenarios.outbox.relay_scenarios import intercept
from tests.support.scenarios.outbox.server_scenarios import SHORT_TIMEOUT

both_orders = pytest.mark.parametrize("order", ["all", "group"])


@pytest.fixture
def release():
    """An event for which a hanging query waits."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def now(monkeypatch):
    """The time by which the relay judges refusals. It stands still, and retries are quick."""
    now = [0.0]
    monkeypatch.setattr("jmsish.app.clock.monotonic", lambda: now[0])
    for module in (loop, group_sender):
        monkeypatch.setattr(module, "_MIN_RETRY_DELAY", 0.005)
        monkeypatch.setattr(module, "_MAX_RETRY_DELAY", 0.005)
    return now


def wait_for_tries(project, tries):
    """Wait until the relay has judged another try, unless it sets a row aside. The list gets an item for each."""
    count = len(tries) + 3
    wait_for(lambda: len(tries) >= count or project.errors)


def lease_until(project):
    return project.sql("SELECT lease_until FROM jmsish_state")[0]


def wait_for_renewals(project, count):
    for _ in range(count):
        before = lease_until(project)
        wait_for(lambda: lease_until(project) > before)  # noqa: B023


@both_orders
def test_lease_is_renewed_while_a_send_waits_for_credit(project, broker, order):
    broker.declare_queue("orders", max_messages=1, overflow="block")
    publish(broker, "orders", "filler")
    project.send("orders", "a")
    with project.relay(broker.url, order=order, lease=1.5, timeout=2 * TIMEOUT):
        wait_for_renewals(project, 3)
        assert take_bodies(broker.url, "orders", 2) == ["filler", "a"]


@pytest.mark.safety
def test_confirmed_rows_are_deleted_while_a_later_send_waits(project):
    """Otherwise a crash during the wait would repeat them."""
    project.send("orders", "a", "b", "c")
    with ScriptedBroker(lambda send: None if send.body == "c" else ACCEPTED) as broker:
        with project.relay(broker.url, profile="solace"):
            wait_for(lambda: project.waiting == 1 and broker.unconfirmed)
            broker.confirm()
            wait_for(lambda: project.waiting == 0)
    assert broker.received == ["a", "b", "c"]


def test_lease_is_renewed_while_a_query_waits(project, broker, release):
    project.send("orders", "a")
    relay = project.relay(broker.url, lease=1.5, timeout=2 * TIMEOUT)
    with intercept(relay, "delete_rows", lambda delete, rows: release.wait() and delete(rows)):
        broker.declare_queue("orders").wait_for_depth(1)
        wait_for_renewals(project, 3)
        release.set()


def test_lease_is_renewed_between_polls(project, broker):
    with project.relay(broker.url, lease=0.2, poll_interval=10 * TIMEOUT):
        wait_for_renewals(project, 2)


def test_overdue_pass_is_reported(project, broker):
    broker.declare_queue("orders", max_messages=1, overflow="block")
    publish(broker, "orders", "filler")
    project.send("orders", "a")
    with project.relay(broker.url, **SHORT_TIMEOUT | {"send_timeout": 2 * TIMEOUT}) as relay:
        wait_for(lambda: "has been waiting" in (relay.health.problem or ""))
        assert take_bodies(broker.url, "orders", 2) == ["filler", "a"]
        wait_for(lambda: relay.health)


@pytest.mark.parametrize("query", ["has_tables", "take_lease", "read_size", "delete_rows"])
def test_query_that_hangs_once_is_repeated_on_a_new_connection(project, broker, release, query):
    hangs = [True]

    def hang_once(original, *arguments):
        if hangs and hangs.pop():
            release.wait()
            raise OSError("the connection has ended")
        return original(*arguments)

    project.send("orders", "a")
    with intercept(project.relay(broker.url, **SHORT_TIMEOUT), query, hang_once) as relay:
        wait_for(lambda: relay.health and project.waiting == 0)
    assert take_bodies(broker.url, "orders") == ["a"]


@pytest.mark.parametrize("query", ["read_backlog", "expire_inbox"])
def test_housekeeping_that_hangs_does_not_stop_the_sending(project, broker, release, query):
    is_hanging = threading.Event()

    def hang(original, *arguments):
        if is_hanging.is_set() or query == "expire_inbox":
            is_hanging.set()
            release.wait()
        return original(*arguments)

    with intercept(project.relay(broker.url, timeout=2 * TIMEOUT), query, hang):
        if query == "read_backlog":
            is_hanging.set()
        assert is_hanging.wait(TIMEOUT)
        project.send("orders", "a")
        assert take_bodies(broker.url, "orders") == ["a"]
        release.set()


def test_relay_that_cannot_count_sends_but_is_not_healthy(project, broker):
    project.send("orders", "a")
    with intercept(project.relay(broker.url), "read_backlog", lambda *_: 1 / 0) as relay:
        assert take_bodies(broker.url, "orders") == ["a"]
        assert relay.health.problem.startswith("cannot count the outbox")


def test_relay_that_cannot_read_is_never_healthy(project, broker):
    with intercept(project.relay(broker.url), "read_size", lambda *_: 1 / 0) as relay:
        assert "ZeroDivisionError" in relay.health.problem


def test_stop_returns_while_the_database_hangs_and_the_relay_can_start_again(project, broker, release, caplog):
    relay = project.relay(broker.url, **SHORT_TIMEOUT | {"timeout": 0.1}, lease=0.2)
    intercept(relay, "release_lease", lambda *_: release.wait())
    intercept(relay, "disconnect", lambda disconnect: release.wait() and disconnect())
    relay.start()
    relay.stop()
    assert not relay.health.active
    project.send("orders", "a")
    with relay:
        assert take_bodies(broker.url, "orders") == ["a"]


@both_orders
def test_stop_keeps_a_row_that_the_broker_never_confirms(project, order):
    project.send("orders", "a")
    with ScriptedBroker(lambda send: None) as broker:
        with project.relay(broker.url, order=order, **SHORT_TIMEOUT):
            wait_for(lambda: broker.received)
        wait_for(lambda: lease_until(project) == 0)
    assert (project.waiting, broker.received) == (1, ["a"])


def test_stop_waits_for_the_unconfirmed_row_and_sends_no_other(project):
    """Otherwise the next relay would repeat that row."""
    project.send("orders", "a", "b")
    with ScriptedBroker(lambda send: None) as broker, ThreadPoolExecutor(1) as pool:
        with project.relay(broker.url, profile="solace", lease=1.5, timeout=2 * TIMEOUT) as relay:
            wait_for(lambda: broker.unconfirmed)
            stopped = pool.submit(relay.stop)
            wait_for(lambda: relay.health.problem == "not running")
            wait_for_renewals(project, 2)
            broker.confirm()
            stopped.result()
    assert (project.waiting, broker.received) == (1, ["a"])


@pytest.mark.safety
def test_confirmed_row_is_deleted_although_the_broker_has_gone(project, broker, release):
    """Otherwise the relay that takes over would repeat it."""

    def delete(original, rows):
        if not release.is_set():
            raise OSError("the database is down")
        return original(rows)

    project.send("orders", "a")
    with intercept(project.relay(broker.url), "delete_rows", delete):
        assert take_bodies(broker.url, "orders") == ["a"]
        broker.stop()
        release.set()
        wait_for(lambda: project.waiting == 0)


@pytest.mark.safety
@both_orders
def test_standby_sends_nothing(project, broker, order):
    project.send("orders", "a")
    project.sql("UPDATE jmsish_state SET lease_owner = 'other', lease_until = :t", t=int(time.time() + 600) * 1000)
    tries, relay = [], project.relay(broker.url, order=order, lease=0.04)
    with intercept(relay, "take_lease", lambda take, *arguments: tries.append(1) or take(*arguments)):
        wait_for_tries(project, tries)
    assert (project.waiting, broker.declare_queue("orders").depth) == (1, 0)


def test_login_that_takes_longer_than_the_timeout_is_used(project, broker):
    project.send("orders", "a")
    relay = project.relay(broker.url, **SHORT_TIMEOUT | {"timeout": 0.1})
    with intercept(relay, "connect", lambda connect, deadlines: (time.sleep(0.15), connect(deadlines))):
        assert take_bodies(broker.url, "orders") == ["a"]


def test_login_that_hangs_does_not_hold_up_the_next(project, broker, release):
    hangs = [True]
    project.send("orders", "a")
    relay = project.relay(broker.url, **SHORT_TIMEOUT | {"timeout": 0.1})
    with intercept(relay, "connect", lambda connect, *rest: (hangs and hangs.pop() and release.wait(), connect(*rest))):
        assert take_bodies(broker.url, "orders") == ["a"]


def test_standby_takes_over_whatever_its_poll_interval(project, broker):
    first, second = (project.relay(broker.url, poll_interval=10 * TIMEOUT, lease=0.4) for _ in range(2))
    with first, second:
        first.stop()
        project.send("orders", "a")
        assert take_bodies(broker.url, "orders") == ["a"]


def test_hanging_calls_slow_down_new_connections(release, monkeypatch):
    class Silent:
        def connect(self, deadlines):
            pass

        def run(self, queries):
            release.wait()

        def disconnect(self):
            pass

    monkeypatch.setattr(database, "_TOLERATED_HANGING_CALLS", 2)
    monkeypatch.setattr(database, "monotonic", lambda: 0)
    opened = []
    silent = database.Database(lambda: opened.append(1) or Silent(), 0.001)
    for _ in range(10):
        with pytest.raises(TimeoutError):
            silent.call(print)
    assert len(opened) == 3


def test_cancelled_entry_stops_the_relay(project, broker, release):
    is_starting = threading.Event()
    relay = intercept(project.relay(broker.url), "has_tables", lambda _: is_starting.set() or release.wait())

    async def serve():
        async with relay:
            pytest.fail("the entry was cancelled")

    async def main():
        task = asyncio.create_task(serve())
        await asyncio.to_thread(is_starting.wait, TIMEOUT)
        task.cancel()
        await asyncio.to_thread(wait_for, lambda: relay.health.problem == "not running")
        release.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert lease_until(project) == 0
    with relay:  # it would refuse if it were still running
        assert relay.health


@pytest.mark.safety
@both_orders
@pytest.mark.parametrize("outcome", [RELEASED, MODIFIED_FAILED])
def test_send_that_a_router_cannot_deliver_is_neither_sent_nor_set_aside(project, monkeypatch, order, outcome):
    for module in (loop, group_sender):
        monkeypatch.setattr(module, "_MIN_RETRY_DELAY", 0.005)
    project.send("topic://events", "a")
    with ScriptedBroker(lambda send: outcome, product="qpid-dispatch-router") as router:
        with project.relay(router.url, order=order, max_pause=0.001) as relay:
            wait_for(lambda: len(router.received) >= 4)
            assert (project.waiting, relay.health.sent, bool(relay.health)) == (1, 0, False)
            router.on_send = lambda send: ACCEPTED
            wait_for(lambda: project.waiting == 0)
    assert (router.accepted, project.errors) == (["a"], [])


@both_orders
def test_publication_that_a_broker_releases_counts_as_sent(project, order):
    project.send("topic://events", "a")
    with ScriptedBroker(lambda send: RELEASED) as broker, project.relay(broker.url, order=order):
        wait_for(lambda: project.waiting == 0)
    assert (broker.received, project.errors) == (["a"], [])


@both_orders
@pytest.mark.parametrize(
    ("condition", "max_pause", "seconds", "is_set_aside"),
    [
        (NOT_FOUND, 600, 1, False),
        (NOT_FOUND, 600, 60, True),
        (INVALID_FIELD, 600, 60, True),
        (RESOURCE_LIMIT_EXCEEDED, 600, 599, False),
        (RESOURCE_LIMIT_EXCEEDED, 600, 600, True),
        (RESOURCE_LIMIT_EXCEEDED, None, 1e6, False),
        (None, 600, 600, True),
    ],
)
def test_refused_row_is_set_aside_only_after_its_period(
    project, now, order, condition, max_pause, seconds, is_set_aside
):
    project.send("orders", "a")
    with ScriptedBroker(lambda send: Rejected(condition and AmqpError(condition))) as broker:
        with project.relay(broker.url, order=order, max_pause=max_pause) as relay:
            wait_for_tries(project, broker.received)
            now[0] += seconds
            wait_for_tries(project, broker.received)
            assert bool(project.errors) == is_set_aside
            assert is_set_aside or "cannot send from the outbox" in relay.health.problem


@pytest.mark.safety
@both_orders
@pytest.mark.parametrize("condition", [NOT_FOUND, INVALID_FIELD])
def test_refusal_that_has_ended_does_not_count_against_a_later_row(project, now, order, condition):
    with ScriptedBroker() as broker, project.relay(broker.url, order=order):
        for body in "ab":
            broker.on_send = lambda send: Rejected(AmqpError(condition))
            project.send("orders", body)
            wait_for_tries(project, broker.received)
            broker.on_send = lambda send: ACCEPTED
            wait_for(lambda: project.waiting == 0)
            now[0] += 3600
    assert (broker.accepted, project.errors) == (["a", "b"], [])


@pytest.mark.safety
def test_committed_batch_ends_the_period_of_a_missing_queue(project, now):
    with jmsish.EmbeddedBroker(config={"policy": {"auto_create": False}}) as broker, project.relay(broker.url) as relay:
        for _ in range(2):
            project.send("orders", "withdrawn")
            wait_for(lambda: "orders" in (relay.health.problem or "") or project.errors)
            assert project.errors == []
            project.sql("DELETE FROM jmsish_outbox")
            wait_for(lambda: relay.health)
            broker.declare_queue("orders")
            project.send("orders", "a", "b")
            assert take_bodies(broker.url, "orders", 2) == ["a", "b"]
            wait_for(lambda: project.waiting == 0)
            broker.delete_queue("orders")
            now[0] += 3600


@pytest.mark.safety
@both_orders
def test_each_refused_row_has_its_own_max_pause(project, now, order):
    project.send("orders", "a", "b", properties={"JMSXGroupID": "g"})
    with ScriptedBroker(lambda send: Rejected(None)) as broker:
        with project.relay(broker.url, order=order, profile="solace", max_pause=600):
            wait_for_tries(project, broker.received)
            now[0] += 600
            wait_for(lambda: broker.received.count("b") >= 3 or project.waiting == 0)
            broker.on_send = lambda send: ACCEPTED
            wait_for(lambda: project.waiting == 0)
    assert broker.accepted == ["b"]


@pytest.mark.safety
def test_row_that_only_waits_for_credit_is_never_set_aside(project, broker, now):
    broker.declare_queue("orders", max_messages=1, overflow="block")
    publish(broker, "orders", "filler")
    project.send("orders", "a")
    reads, relay = [], project.relay(broker.url, send_timeout=0.01, max_pause=1)
    with intercept(relay, "read_rows", lambda read, *arguments: reads.append(1) or read(*arguments)):
        wait_for_tries(project, reads)
        now[0] += 3600
        wait_for_tries(project, reads)
        assert project.errors == []
        assert take_bodies(broker.url, "orders", 2) == ["filler", "a"]


@pytest.mark.safety
def test_time_without_a_broker_does_not_count_as_a_missing_queue(project, now):
    config = {"policy": {"auto_create": False}}
    project.send("orders", "a")
    with jmsish.EmbeddedBroker(name="restarted", config=config) as first, project.relay(first.url) as relay:
        wait_for(lambda: "orders" in (relay.health.problem or ""))
        first.stop()
        wait_for(lambda: "orders" not in relay.health.problem)
        now[0] += 3600
        with jmsish.EmbeddedBroker(name="restarted", config=config) as second:
            wait_for(lambda: "orders" in (relay.health.problem or "") or project.errors)
            assert project.errors == []
            second.declare_queue("orders").wait_for_depth(1)


@both_orders
@pytest.mark.parametrize(
    ("size", "closes", "is_set_aside"),
    [
        (100_000, [DECODE_ERROR] * 3, True),
        (100_000, [DECODE_ERROR, INTERNAL_ERROR] * 3, False),
        (1000, [DECODE_ERROR] * 4, False),
    ],
    ids=["in a row", "not in a row", "small"],
)
def test_only_repeated_decode_errors_prove_a_row_too_large(project, monkeypatch, order, size, closes, is_set_aside):
    monkeypatch.setattr(loop, "_MAX_RETRY_DELAY", 0.01)
    monkeypatch.setattr(group_sender, "_MAX_RETRY_DELAY", 0.01)
    remaining = closes[:]

    def close_or_accept(send):
        return send.link.session.engine.close(AmqpError(remaining.pop(0))) if remaining else ACCEPTED

    project.send("orders", bytes(size))
    with ScriptedBroker(close_or_accept) as broker, project.relay(broker.url, order=order, profile="solace"):
        wait_for(lambda: project.waiting == 0)
    assert bool(project.errors) == is_set_aside
    assert bool(broker.accepted) != is_set_aside


@pytest.mark.safety
def test_failed_reconnect_does_not_count_a_decode_error_twice(project, now):
    def close_once(send):
        if broker.received[1:]:
            return ACCEPTED
        broker.refused_sessions = 1
        return send.link.session.engine.close(AmqpError(DECODE_ERROR))

    project.send("orders", bytes(100_000))
    with ScriptedBroker(close_once) as broker, project.relay(broker.url, profile="solace"):
        wait_for(lambda: project.waiting == 0)
    assert project.errors == []


@both_orders
def test_failover_does_not_repeat_for_ever_a_row_that_ends_the_connection(project, order):
    def close_or_accept(send):
        return send.link.session.engine.close(AmqpError(DECODE_ERROR)) if send.body != "small" else ACCEPTED

    project.send("orders", bytes(100_000), "small", properties={"JMSXGroupID": "g"})
    with ScriptedBroker(close_or_accept) as broker:
        with project.relay(f"failover:({broker.url})", order=order, profile="solace", resend_in_flight=True):
            wait_for(lambda: project.waiting == 0)
    assert (broker.accepted, len(project.errors)) == (["small"], 1)
