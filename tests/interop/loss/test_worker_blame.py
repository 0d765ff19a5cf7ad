"""Lost connections and clean stops cost a worker no good message on real brokers."""

import random
import threading
import uuid

import pytest

import jmsish
from tests.generated.accounting.incidents import Incident
from tests.interop.support import TIMEOUT, drain_queue, extended, fill, not_with, on_brokers, retry_client_id
from tests.support.app import run_until, take, wait_for
from tests.support.scenarios.blame_scenarios import BlameScenarios


@pytest.fixture(autouse=True)
def reconnect_without_backing_off(monkeypatch):
    """A series of cuts would otherwise take up to five seconds for each."""
    monkeypatch.setattr("jmsish.app.flapping.MIN_UPTIME_SECONDS", 0)


@on_brokers("artemis")
class TestArtemis(BlameScenarios):
    cuts = 3  # one can count several times, and Artemis moves a message to its own DLQ at the tenth delivery
    keeps_backup = True


@on_brokers("classic-defaults")
class TestClassic(BlameScenarios):
    keeps_backup = True

    # With strictOrderDispatch, the first worker gets every message, so the others never get past their first.
    @not_with("recommended")
    @pytest.mark.extended
    @pytest.mark.parametrize("options", [{"concurrency": 4}, {"prefetch": 20}], ids=["concurrent", "prefetch"])
    def test_followers_of_a_message_that_kills_running_workers_are_not_blamed(self, site, options):
        super().test_followers_of_a_message_that_kills_running_workers_are_not_blamed(site, options)


@on_brokers("broker-j")
class TestBrokerJ(BlameScenarios):
    keeps_backup = True


@on_brokers("rabbitmq:quorum")
class TestRabbitMQ(BlameScenarios):
    topic_options = {"declare": True}


@pytest.mark.extended
@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 100])
def test_cuts_beyond_the_delivery_limit_delete_nothing(site, app, concurrency):
    worker, is_up, handled = app.Worker(site.relay_url), threading.Event(), set()

    @site.listen(worker, concurrency=concurrency)
    def handle(body: str):
        if not is_up.is_set():
            raise jmsish.DependencyDown
        handled.add(body)

    bodies = [str(number) for number in range(300)]
    site.send(*bodies, group="hot")
    with worker:
        for cuts in range(45):
            wait_for(lambda cuts=cuts: worker.health.paused > cuts)
            site.relay.cut()
        is_up.set()
        wait_for(lambda: len(handled) + worker.health.dead_lettered >= 300)  # the last cut can repeat a call
    letters = take(site.url, site.dead, worker.health.dead_lettered)
    assert handled | {letter.body for letter in letters} == set(bodies)
    assert len(letters) <= 2
    assert all("would soon delete it" in letter.properties["jmsish_error"] for letter in letters)


@on_brokers("rabbitmq:quorum")
def test_single_active_consumer_goes_on_after_a_failover_beside_a_slow_handler(server, site):
    site.source = jmsish.Queue(f"single.{uuid.uuid4().hex}")
    server.declare_queue(site.source.name, single_active_consumer=True)
    worker, may_end = jmsish.Worker(f"failover:({site.relay_url})"), threading.Event()
    site.listen(worker, concurrency=4)(lambda message: message.body == "slow" and may_end.wait(2 * TIMEOUT) or None)
    site.send("slow", group="slow")
    with worker:
        try:
            wait_for(lambda: worker.health.listeners[0].oldest_running)
            site.relay.cut()
            site.send(*"123", group="other")
            wait_for(lambda: worker.health.processed == 3)
        finally:
            may_end.set()


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [20, *extended(1)])
@pytest.mark.parametrize(
    ("arguments", "options", "pauses"), [({"delivery_limit": 5}, {}, 2), ({}, {"max_deliveries": 19}, 10), ({}, {}, 2)]
)
def test_clean_stops_keep_a_groups_order(server, app, concurrency, arguments, options, pauses):
    source = f"single.{uuid.uuid4().hex}"
    server.declare_queue(source, single_active_consumer=True, **arguments)
    queues = source, server.create_queue(), server.create_queue()
    with Incident(server.url, queues, app, {"concurrency": concurrency, **options}, {}, is_real=True) as incident:
        incident.deployments(pauses)


@on_brokers("rabbitmq:quorum")
def test_stops_do_not_delete_a_much_returned_message_behind_a_paused_one(site):
    def pause(message):
        raise jmsish.DependencyDown

    site.send("paused", "returned")
    with jmsish.connect(site.url) as first, jmsish.connect(site.url) as second:
        sessions = [each.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT) for each in (first, second)]
        assert sessions[0].create_consumer(site.source, prefetch=0).receive(TIMEOUT)
        site.fail_deliveries(17)
        assert sessions[1].create_consumer(site.source, prefetch=0).receive(TIMEOUT)
        first.close()
    worker = jmsish.Worker(site.url)
    site.listen(worker)(pause)
    for _ in range(5):
        run_until(worker, paused=1)
    assert [take(site.url, queue)[0].body for queue in (site.source, site.dead)] == ["paused", "returned"]


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(
    ("options", "paused", "cuts"),
    [({"concurrency": 20}, "25", 2), ({}, "25", 2), ({"concurrency": 20, "max_deliveries": 19}, "25", 3), ({}, "0", 9)],
)
def test_cuts_keep_a_groups_order(site, app, options, paused, cuts):
    """Nothing has been read ahead of a single unit's first message, so it keeps its place through more cuts."""
    worker, is_up, handled = app.Worker(site.relay_url), threading.Event(), []

    @site.listen(worker, **options)
    def handle(body: str):
        if body == paused and not is_up.is_set():
            raise jmsish.DependencyDown
        handled.append(int(body))

    site.send(*map(str, range(200)), group="customer")
    with worker:
        site.cut_during_pause(worker, cuts)
        wait_for(lambda: worker.health.paused > cuts)
        is_up.set()
        wait_for(lambda: len(set(handled)) == 200)
    assert list(dict.fromkeys(handled)) == list(range(200))


def record_until(site, app, handled, count, **options):
    """Return a new worker, which knows nothing of earlier losses, and pauses once `count` messages are handled."""
    worker = app.Worker(site.relay_url)

    @site.listen(worker, **options)
    def handle(body: str):
        if len(handled) >= count:
            raise jmsish.DependencyDown
        handled.append(int(body))

    return worker


ALLOWS_THREE_RETURNS = {"max_deliveries": 19}


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 20])
def test_loss_during_isolation_keeps_a_groups_order(site, app, concurrency):
    handled = []
    site.send(*map(str, range(30)), group="customer")
    site.fail_deliveries(2, count=20)
    with (worker := record_until(site, app, handled, 0, concurrency=concurrency, **ALLOWS_THREE_RETURNS)):
        wait_for(lambda: worker.health.paused)
        site.relay.reach = lambda near: None
        site.cut_and_wait(worker)
    del site.relay.reach
    run_until(record_until(site, app, handled, 30, concurrency=concurrency, **ALLOWS_THREE_RETURNS), processed=30)
    assert handled == list(range(30))


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 20])
@pytest.mark.parametrize("held", [(20, 5), (20, 20, 5), (20, 5, 7), (20, 5, 22)], ids=str)
def test_order_is_restored_after_a_loss_with_only_some_returned_messages(site, app, concurrency, held):
    handled = []
    site.send(*map(str, range(30)), group="customer")
    for count in held:
        site.fail_deliveries(1, count)
    options = ALLOWS_THREE_RETURNS if held in [(20, 20, 5), (20, 5, 22)] else {}  # some come back a third time
    run_until(record_until(site, app, handled, 30, concurrency=concurrency, **options), processed=30)
    assert handled == list(range(30))


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 20])
def test_suspects_keep_their_order_after_two_crashes_and_a_stop(site, app, concurrency):
    handled = []
    site.send(*map(str, range(30)), group="customer")
    site.fail_deliveries(2, count=20)
    run_until(record_until(site, app, handled, 0, concurrency=concurrency, **ALLOWS_THREE_RETURNS), paused=1)
    run_until(record_until(site, app, handled, 30, concurrency=concurrency, **ALLOWS_THREE_RETURNS), processed=30)
    assert handled == list(range(30))


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(
    ("group", "policy", "argument"),
    [("customer", 5, None), ("customer", 5, -1), ("customer", None, 5), (None, 5, None)],
)
def test_stops_delete_nothing_from_a_queue_with_a_low_limit(server, site, app, group, policy, argument):
    handled = []
    site.source = name = uuid.uuid4().hex
    if policy:
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": name, "definition": {"delivery-limit": policy}})
    server.declare_queue(name, **({"delivery_limit": argument} if argument else {}))
    site.send(*map(str, range(150)), group=group)
    for count in range(100, 107):
        run_until(record_until(site, app, handled, count, prefetch=25), paused=1)
    rest = drain_queue(site.url, name, 150 - len(handled))
    assert sorted([*handled, *map(int, rest)]) == list(range(150))


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [20, *extended(1)])
@pytest.mark.parametrize(
    ("policy", "argument", "options"),
    [
        (2, 20, {}),
        (None, 3, {}),
        (3, None, {"max_deliveries": 2}),
        pytest.param(2, None, {}, marks=pytest.mark.extended),
        pytest.param(None, 5, {}, marks=pytest.mark.extended),
        pytest.param(None, 2, {"max_deliveries": 1}, marks=pytest.mark.extended),
    ],
)
def test_stops_between_calls_spend_only_two_returns(server, site, app, concurrency, policy, argument, options):
    """So a group keeps its order through any number of them, and no limit of two or more deletes it."""
    handled = []
    site.source = name = uuid.uuid4().hex
    if policy:
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": name, "definition": {"delivery-limit": policy}})
    server.declare_queue(name, **({"delivery_limit": argument} if argument else {}))
    site.send(*map(str, range(150)), group="customer")
    for count in range(3, 33, 3):
        worker = app.Worker(site.url)

        def handle(body: str, worker=worker, count=count):
            handled.append(int(body))
            if len(handled) == count:
                worker.stop()

        worker.listener(name, concurrency=concurrency, **options)(handle)
        with worker:
            wait_for(lambda count=count: len(handled) >= count)
    rest = drain_queue(site.url, name, 150 - len(handled))
    assert [*handled, *map(int, rest)] == list(range(150))


def send_and_return_twice(site, app, count):
    site.send(*map(str, range(count)), group="customer")
    site.fail_deliveries(1, count)
    run_until(record_until(site, app, [], 0), paused=1)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 20])
def test_stop_keeps_the_place_of_a_message_that_is_on_its_way(site, app, concurrency):
    handled, is_stopping = [], threading.Event()
    send_and_return_twice(site, app, 30)
    worker = record_until(site, app, handled, 30, concurrency=concurrency)

    def stop_before_passing_on_the_third(source, sink, direction):
        while data := source.recv(65536):
            if len(handled) == 2 and b"customer" in data and not is_stopping.is_set():
                is_stopping.set()
                wait_for(lambda: worker._supervisor.units[0]._receiver.consumer._core.closing)
            sink.sendall(data)

    site.relay.relay = stop_before_passing_on_the_third
    with worker:
        assert is_stopping.wait(TIMEOUT)
    assert handled == [0, 1, 2]
    assert [*handled, *map(int, drain_queue(site.url, site.source, 27))] == list(range(30))


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 20])
@pytest.mark.parametrize("seed", [0, *extended(1, 2, 3, 4)])
def test_stops_at_any_moment_keep_a_groups_order_and_delete_nothing(server, site, app, concurrency, seed):
    """A stop right after the start meets the first request or a fetch. Others meet a message on its way."""
    handled, choices = [], random.Random(seed)
    site.source = name = uuid.uuid4().hex
    server.manage("PUT", f"policies/%2F/{name}", {"pattern": name, "definition": {"delivery-limit": 3}})
    server.declare_queue(name, single_active_consumer=True)
    site.send(*map(str, range(200)), group="customer")
    for _ in range(12):
        worker, has_handled = record_until(site, app, handled, 200, concurrency=concurrency), threading.Event()
        worker.observer(lambda context, error, has_handled=has_handled: has_handled.set())
        with worker:
            assert choices.random() < 0.6 or len(handled) == 200 or has_handled.wait(TIMEOUT)
    assert [*handled, *map(int, drain_queue(site.url, name, 200 - len(handled)))] == list(range(200))


# ActiveMQ Classic


def create_subscriber(server, url, handler, bodies):
    """Return a worker with default options, whose durable subscription has a backlog."""
    name = uuid.uuid4().hex
    with jmsish.connect(server.url, client_id=name) as connection:
        connection.create_session().create_durable_consumer(jmsish.Topic(name), name).close()
    fill(server.url, jmsish.Topic(name), bodies)
    worker = jmsish.Worker(url, client_id=name)
    worker.listener(jmsish.Topic(name), subscription=name, durable=True)(handler)
    return worker


@on_brokers("classic-defaults")
def test_restarts_during_a_pause_cost_a_durable_subscription_nothing(server):
    is_up, attempts, handled = threading.Event(), set(), []

    def handle(body: str, context):
        attempts.add(context.attempt)
        if not is_up.is_set():
            raise jmsish.DependencyDown
        handled.append(body)

    worker = create_subscriber(server, server.url, handle, list("1234"))
    for _ in range(10):
        run_until(worker, paused=1)
        assert worker.health.dead_lettered == 0
    is_up.set()
    run_until(worker, processed=4)
    assert (handled, attempts) == (list("1234"), {1})


@on_brokers("classic-defaults")
def test_failover_counts_one_delivery_on_a_durable_subscription(server, site):
    counts = []

    def handle(message):
        counts.append(message.delivery_count)
        if len(counts) == 1:
            raise jmsish.DependencyDown

    worker = create_subscriber(server, f"failover:({site.relay_url})", handle, ["1"])
    with worker:
        site.cut_during_pause(worker, 1)
        wait_for(lambda: worker.health.processed)
    assert counts[-1] <= 2


@on_brokers("classic", "classic-defaults")
@pytest.mark.parametrize("transacted", [True, False])
def test_closing_a_connection_neither_counts_nor_reorders_unread_messages(server, queue, transacted):
    fill(server.url, queue, bodies := [str(number) for number in range(12)])
    received = []
    for _ in bodies:
        with jmsish.connect(server.url) as connection:
            session = connection.create_session(transacted)
            message = session.create_consumer(queue).receive(TIMEOUT)
            received.append((message.body, message.delivery_count))
            if transacted:
                session.commit()
    assert received == [(body, 1) for body in bodies]


@on_brokers("classic", "classic-defaults")
def test_order_after_a_smaller_prefetch_needs_strict_order_dispatch(server, queue):
    """By default, Classic puts returned messages behind those that were returned earlier."""
    fill(server.url, queue, bodies := [str(number) for number in range(10)])
    received = []
    for prefetch, unread in ((10, 9), (2, 2)):
        with jmsish.connect(server.url) as connection:
            consumer = connection.create_session().create_consumer(queue, prefetch=prefetch)
            received.append(consumer.receive(TIMEOUT).body)
            wait_for(lambda consumer=consumer, unread=unread: len(consumer._core.buffer) == unread)
    received += drain_queue(server.url, queue, 8)
    assert sorted(received) == bodies
    assert (received == bodies) == server.is_recommended


@on_brokers("classic")
def test_strict_order_dispatch_applies_only_to_the_last_consumer(server, connection, queue):
    fill(server.url, queue, list("0123"))
    connection.create_session().create_consumer(queue, prefetch=0)
    for count in (4, 2):
        with jmsish.connect(server.url) as other:
            consumer = other.create_session(transacted=True).create_consumer(queue, prefetch=0)
            assert all(consumer.receive(TIMEOUT) for _ in range(count))
    assert drain_queue(server.url, queue, 4) == list("2301")


@on_brokers("classic-defaults")
@pytest.mark.parametrize("prefetch", [0, 1])
def test_receive_no_wait_reads_a_whole_durable_backlog(server, prefetch):
    name, bodies = uuid.uuid4().hex, [str(number) for number in range(30)]
    with retry_client_id(lambda: jmsish.connect(server.url, client_id=name)) as connection:
        session, topic = connection.create_session(), jmsish.Topic(name)
        session.create_durable_consumer(topic, name).close()
        fill(server.url, topic, bodies)
        consumer = session.create_durable_consumer(topic, name, prefetch=prefetch)
        assert [message.body for message in iter(consumer.receive_no_wait, None)] == bodies


@on_brokers("classic-defaults")
def test_suspect_that_was_read_ahead_is_still_isolated(server, app, queue):
    """Classic takes unread messages back only at a close. That counts no delivery, so it must excuse no crash."""
    with jmsish.JMSTemplate(server.url) as jms:
        for body in ("first", "suspect", "neighbour"):
            jms.send(queue, body, properties={"name": body})
    # Classic delivers returned messages in the order of their last return.
    for name in ("first", "suspect", "suspect", "neighbour"):
        with jmsish.connect(server.url, prefetch=0) as connection:
            session = connection.create_session(transacted=True)
            assert session.create_consumer(queue, selector=f"name = '{name}'").receive(timeout=TIMEOUT).body == name
    worker, calls, taken = app.Worker(server.url), [], []

    @worker.listener(queue, batch_size=20)
    def handle(body: str, context):
        calls.append((body, context.message.delivery_count))
        if body == "first":
            wait_for(lambda: len(worker._supervisor.units[0]._receiver._core.buffer) == 2)
        else:  # if the worker still held the neighbour, a crash would count against it
            taken.extend(take(server.url, queue, 1))

    run_until(worker, processed=2)
    assert calls == [("first", 2), ("suspect", 3)]
    assert [(message.body, message.delivery_count) for message in taken] == [("neighbour", 2)]
