"""What a worker does about each cause of failure."""

import asyncio
import functools
import threading
import time
import uuid
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.codec.states import RELEASED
from jmsish.types import Symbol, UInt
from tests.support.app import TIMEOUT, restart_after_crashes, run_until, take, take_bodies, wait_for
from tests.support.relay import Relay

with_and_without_transactions = pytest.mark.parametrize("profile", ["jmsish", "solace"])


def forward(body: str, context):
    context.send("out", body)


def fail(message):
    raise RuntimeError("no stock")


@pytest.mark.safety
@pytest.mark.parametrize(
    ("error", "text"), [(jmsish.DeadLetter("declined"), "DeadLetter: declined"), (KeyError(7), "KeyError: 7")]
)
def test_permanent_error_discards_sends_and_is_not_retried(worker, jms, broker, error, text):
    @worker.listener("in", backoff=3600, dead_letter_on=(LookupError,))
    def handle(body: str, context):
        context.send("out", body)
        raise error

    jms.send("in", "a")
    run_until(worker, dead_lettered=1)
    [letter] = take(broker.url, "in.dead")
    assert (letter.properties["jmsish_error"], letter.properties["jmsish_error_type"]) == (text, type(error).__name__)
    take(broker.url, "out", 0)


def test_dead_letter_keeps_types_and_drops_instructions(worker, jms, broker):
    data = {"id": uuid.uuid4(), "count": UInt(7), "kind": Symbol("a"), "raw": b"\x01"}
    jms.send("in", "a", properties={**data, "AMQ_SCHEDULED_REPEAT": 2, "_AMQ_DUPL_ID": "x"}, type="order")
    worker.listener("in", max_attempts=1)(fail)
    run_until(worker, dead_lettered=1)
    [letter] = take(broker.url, "in.dead")
    kept = {name: value for name, value in letter.application_properties.items() if not name.startswith("jmsish_")}
    assert kept == data
    assert list(map(type, kept.values())) == list(map(type, data.values()))
    assert letter.jms_type == "order"


@pytest.mark.safety
@with_and_without_transactions
def test_dependency_outage_pauses_and_resumes(app, jms, broker, profile, caplog):
    broker.declare_queue("in", max_delivery_attempts=1)
    worker, attempts, is_up = app.Worker(broker.url, profile=profile), [], threading.Event()

    @worker.listener("in", pause_on=ConnectionError, max_attempts=1, backoff=0, max_backoff=0)
    def handle(body: str, context):
        attempts.append(context.attempt)
        context.send("out", body)
        if not is_up.is_set():
            raise ConnectionRefusedError("database")

    jms.send("in", "a", message_id="ID:a")
    with worker:
        wait_for(lambda: len(attempts) > 3)
        paused = worker.health
        is_up.set()
        wait_for(lambda: worker.health.processed)
        assert worker.health
    assert "ConnectionRefusedError: database" in paused.problem
    assert (paused.alive, paused.paused, paused.failures, paused.listeners[0].held) == (True, 1, 0, ("ID:a",))
    assert set(attempts) == {1}
    assert caplog.text.count("keeping the message") == 1
    assert take_bodies(broker.url, "out") == ["a"]


@pytest.mark.safety
@with_and_without_transactions
@pytest.mark.parametrize("overflow", ["reject", "block"])
def test_full_target_costs_no_attempt_or_delivery(app, jms, broker, profile, overflow):
    broker.declare_queue("in", max_delivery_attempts=1)
    broker.declare_queue("full", max_messages=1, overflow=overflow)
    worker, calls = app.Worker(broker.url, profile=profile, send_timeout=0.05), []

    @worker.listener("in", max_attempts=1, backoff=0, batch_size=3)
    def handle(body: str, context):
        calls.append(body)
        context.send("out", body)
        context.send("full", body)

    jms.send("full", "filler")
    for body in "abc":
        jms.send("in", body)
    with worker:
        wait_for(lambda: "full" in str(worker.health.problem))
        assert take_bodies(broker.url, "full", 4) == ["filler", "a", "b", "c"]
        wait_for(lambda: worker.health.processed == 3)
    assert calls == take_bodies(broker.url, "out", 3) == ["a", "b", "c"]
    assert worker.health.failures == broker.queue("in").depth == 0


@pytest.mark.safety
def test_output_that_never_fits_is_dead_lettered_after_max_pause(worker, jms, broker):
    broker.declare_queue("out", max_messages=1, overflow="reject")

    @worker.listener("in", max_pause=0.05, backoff=0)
    def handle(body: str, context):
        for _ in body:
            context.send("out", body)

    jms.send("in", "two")
    jms.send("in", "1")
    run_until(worker, processed=1, dead_lettered=1)
    [letter] = take(broker.url, "in.dead")
    assert letter.properties["jmsish_error"].endswith("(paused for max_pause, 0.05 s)")
    assert take_bodies(broker.url, "out") == ["1"]


def test_unconfirmed_send_is_not_repeated(app, jms, broker):
    exchange = broker.declare_exchange("events", type="fanout")
    broker.declare_queue("out")
    exchange.bind("out")
    worker = app.Worker(broker.url, profile="solace", send_timeout=0.02)
    worker.listener("in", backoff=0, max_pause=0)(lambda message, context: context.send("events", "a"))
    with worker:
        with exchange.freeze():  # the broker takes the send, and withholds the outcome
            threading.Thread(target=jms.send, args=("in", "a")).start()
            wait_for(lambda: "has not confirmed" in str(worker.health.problem))
        wait_for(lambda: worker.health.processed or worker.health.dead_lettered)
    assert (take_bodies(broker.url, "out"), worker.health.dead_lettered) == (["a"], 0)


def test_dead_letter_to_a_refusing_queue_does_not_repeat_a_permanent_error(worker, jms, broker):
    broker.declare_queue("in.dead", max_messages=1, overflow="reject")
    jms.send("in.dead", "filler")
    jms.send("in", "a")
    worker.listener("in", dead_letter_on=RuntimeError, backoff=0)(fail)
    with worker:
        wait_for(lambda: "in.dead" in str(worker.health.problem))
        assert take_bodies(broker.url, "in.dead", 2) == ["filler", "a"]
    assert worker.health.failures == 1


@pytest.mark.safety
def test_clean_stop_is_neither_an_attempt_nor_a_delivery(worker, jms, broker):
    broker.declare_queue("in", max_delivery_attempts=1)
    worker.listener("in", backoff=3600, max_attempts=2, max_deliveries=1)(fail)
    jms.send("in", "a")
    jms.send("in", "b")
    for _ in range(3):
        run_until(worker, failures=1)
    assert [(each.body, each.delivery_count) for each in take(broker.url, "in", 2)] == [("a", 1), ("b", 1)]


def test_exit_from_a_handler_counts_as_a_delivery(jms, broker):
    worker = jmsish.Worker(broker.url)
    worker.listener("in")(lambda message: exit(3))
    jms.send("in", "a")
    jms.send("in", "b")
    with pytest.raises(SystemExit):
        worker.run()
    assert [(each.body, each.delivery_count) for each in take(broker.url, "in", 2)] == [("a", 2), ("b", 1)]


@pytest.mark.parametrize("options", [{"concurrency": 3}, {"batch_size": 10}], ids=["concurrent", "batch"])
def test_only_the_message_that_kills_the_process_is_dead_lettered(broker, options):
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in ("0", "crash", "1", "2", "3", "4"):
            jms.send("in", body)
    with restart_after_crashes(broker.listen().url, "in", "out", "dead", max_deliveries=3, **options):
        assert sorted(take_bodies(broker.url, "out", 5)) == ["0", "1", "2", "3", "4"]
    assert take_bodies(broker.url, "dead") == ["crash"]


def test_running_worker_returns_its_prefetch_before_a_suspect(worker, jms, broker):
    acquired = {}

    @worker.listener("in", prefetch=10)
    def handle(body: str):
        if body != "fresh":
            wait_for(lambda: broker.queue("in").acquired == 1)  # the broker may not have read the releases yet
        acquired[body] = broker.queue("in").acquired

    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer("in", prefetch=0)
        for body in "abc":
            jms.send("in", body)
        for _ in range(2):
            assert all(consumer.receive(TIMEOUT) for _ in range(3))
            session.rollback()
        assert all(consumer.receive(TIMEOUT) for _ in range(3))
        with worker:
            jms.send("in", "fresh")
            wait_for(lambda: worker.health.processed)
            connection.close()
            wait_for(lambda: worker.health.processed == 4)
    assert [acquired[body] for body in "abc"] == [1, 1, 1]


# Requeueing


def test_requeue_frees_the_consumer_and_keeps_identity(app):
    clock, seen = jmsish.testing.VirtualClock(), []
    with jmsish.EmbeddedBroker(clock=clock) as broker, app.JMSTemplate(broker.url, clock=clock) as jms:
        worker = app.Worker(broker.url, clock=clock)

        @worker.listener("in", retry="requeue", backoff=100, max_backoff=100, max_attempts=3)
        def handle(message, context):
            seen.append((message.body, context.attempt, message.jms_message_id, message.jms_expiration))
            assert message.body == "good"

        jms.send("in", "bad", time_to_live=1000, priority=7)
        jms.send("in", "good")
        with worker:
            for retried in (1, 2):
                wait_for(lambda retried=retried: (worker.health.processed, worker.health.retried) == (1, retried))
                clock.advance(99)
                assert broker.queue("in").delayed == 1
                clock.advance(27)
            wait_for(lambda: worker.health.dead_lettered)
        [letter] = take(broker.url, "in.dead")
    assert [each[:2] for each in seen] == [("bad", 1), ("good", 1), ("bad", 2), ("bad", 3)]
    assert len({each[2:] for each in seen if each[0] == "bad"}) == 1
    assert (letter.properties["jmsish_attempts"], letter.jms_priority) == (3, 7)
    assert not [name for name in letter.properties if "retry" in name]


def test_refused_copy_is_held_instead(worker, jms, broker):
    broker.declare_queue("in", max_messages=1, overflow="reject")
    attempts = []

    @worker.listener("in", retry="requeue", backoff=0)
    def handle(message, context):
        attempts.append(context.attempt)
        assert context.attempt == 3

    jms.send("in", "a")
    run_until(worker, processed=1)
    assert (attempts, worker.health.retried, broker.queue("in").depth) == ([1, 2, 3], 2, 0)


@pytest.mark.safety
def test_requeue_reaches_only_its_own_subscription(worker, jms, broker):
    calls = []
    for name in ("mail", "audit"):

        @worker.listener("topic://orders", subscription=name, shared=True, retry="requeue", backoff=0)
        def handle(body: str, context, name=name):
            calls.append((name, context.attempt, context.destination.name))
            assert name == "audit" or context.attempt == 2

    with worker:
        jms.send("topic://orders", "a")
        wait_for(lambda: worker.health.processed == 2)
    assert sorted(calls) == [("audit", 1, "orders"), ("mail", 1, "orders"), ("mail", 2, "orders")]
    assert broker.queue("mail.retry").depth == 0


def test_attempts_do_not_follow_a_forwarded_message(worker, jms):
    attempts = []

    @worker.listener("in", retry="requeue", backoff=0)
    def first(message, context):
        assert context.attempt == 2
        context.send("next", message)

    worker.listener("next", retry="requeue")(lambda message, context: attempts.append(context.attempt))
    jms.send("in", "a")
    run_until(worker, processed=2)
    assert attempts == [1]


@pytest.mark.parametrize("profile", ["solace", "servicebus"])  # Service Bus would drop the copy as a duplicate.
def test_requeue_is_refused_at_start_without_delays(app, broker, profile):
    worker = app.Worker(broker.url, profile=profile)
    worker.listener("in", retry="requeue")(fail)
    with pytest.raises(jmsish.UnsupportedFeatureError, match="retry='hold'"):
        worker.start()


# Time limits and stopping


def test_time_limit_cancels_a_coroutine(broker):
    async def scenario():
        worker = jmsish.aio.Worker(broker.url)

        @worker.listener("in", time_limit=0.01, max_attempts=2, backoff=0, pause_on=OSError)
        async def handle(body: str, context):
            context.send("out", body)
            await asyncio.Event().wait()

        async with worker, jmsish.aio.JMSTemplate(broker.url) as jms:
            await jms.send("in", "a")
            await asyncio.to_thread(wait_for, lambda: worker.health.dead_lettered)
        return worker.health

    assert asyncio.run(scenario()).listeners[0].errors == {"TimeoutError": 2}
    [letter] = take(broker.url, "in.dead")
    assert letter.properties["jmsish_error"].startswith("TimeoutError: handler ")
    take(broker.url, "out", 0)


def test_overdue_thread_is_reported_and_then_committed(worker, jms, broker, caplog):
    release, deadlines = threading.Event(), []

    def call_the_bank():
        release.wait(TIMEOUT)

    @worker.listener("in", time_limit=0.01, backoff=0)
    def charge(body: str, context):
        deadlines.append(context.deadline)
        call_the_bank()
        context.send("out", body)

    jms.send("in", "a", message_id="ID:card")
    with worker:
        wait_for(lambda: "in call_the_bank" in caplog.text)
        overdue = worker.health
        with pytest.raises(jmsish.OperationTimeoutError, match="charge on message ID:card from queue://in"):
            worker.stop(timeout=0.01)
        wait_for(lambda: "stopping: waiting for" in caplog.text)
        release.set()
    assert (overdue.alive, overdue.healthy) == (False, False)
    assert overdue.listeners[0].oldest_running > 0.01
    assert len(deadlines) == 1
    assert deadlines[0] < time.monotonic()
    assert (worker.health.alive, take_bodies(broker.url, "out")) == (True, ["a"])


# Replies and sends


@pytest.mark.parametrize("retry", ["hold", "requeue"])
def test_final_failure_reaches_the_requester(worker, jms, retry):
    worker.listener("in", reply_errors=True, max_attempts=2, backoff=0, retry=retry)(fail)
    with worker, pytest.raises(jmsish.RemoteError) as raised:
        jms.request("in", "a")
    assert (raised.value.type, raised.value.text) == ("RuntimeError", "no stock")
    assert (worker.health.failures, worker.health.dead_lettered) == (2, 1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"priority": 10}, ValueError),
        ({"time_to_live": -1}, ValueError),
        ({"delivery_delay": "soon"}, TypeError),
        ({"delivery_mode": 7}, ValueError),
        ({"message_id": ""}, ValueError),
        ({"type": 7}, TypeError),
        ({"correlation_id": 1.5}, TypeError),
        ({"reply_to": 7}, jmsish.InvalidDestinationError),
        ({"properties": {"": "a"}}, ValueError),
        ({"properties": {"lines": object()}}, jmsish.MessageFormatError),
        ({"body": "\ud800"}, jmsish.MessageFormatError),
    ],
)
def test_send_validates_at_the_call(options, error):
    context = jmsish.ListenerContext()
    with pytest.raises(error):
        context.send("out", **{"body": "a", **options})
    assert context.sent == []


def test_forwarding_with_added_properties_follows_the_workers_options(app, jms, broker):
    worker = app.Worker(broker.url, validate_property_names=False)

    @worker.listener("in")
    def handle(body: str, context):
        context.send("out", context.message, properties={"x-request-id": "r"})
        context.send("out", json=1, properties={"x-request-id": "r"})

    jms.send("in", "a", properties={"region": "eu"})
    run_until(worker, processed=1)
    properties = [message.application_properties for message in take(broker.url, "out", 2)]
    assert properties == [{"region": "eu", "x-request-id": "r"}, {"x-request-id": "r"}]


def generator(body):
    yield


async def async_generator(body):
    yield


@pytest.mark.parametrize("function", [generator, async_generator])
def test_handler_that_never_ran_is_not_committed(worker, jms, broker, function):
    worker.listener("in", max_attempts=1)(functools.wraps(function)(lambda body: function(body)))
    jms.send("in", "a")
    run_until(worker, dead_lettered=1)
    assert "returned a generator" in take(broker.url, "in.dead")[0].properties["jmsish_error"]


SMALL_MESSAGES = pytest.mark.parametrize("broker", [{"policy": {"max_message_size": 2000}}], indirect=True)


@SMALL_MESSAGES
def test_rejection_of_a_neighbours_send_is_not_blamed_on_a_good_message(app, jms, broker):
    broker.declare_queue("undelayed", delayed_delivery=False)
    worker = app.Worker(broker.url, profile="artemis")

    @worker.listener("in", batch_size=2, prefetch=10, max_attempts=1)
    def handle(body: str, context):
        if body == "bad":
            context.send("undelayed", body, delivery_delay=5)  # rejected by the broker
            context.send("out", 3000 * body)  # refused before it is sent
            return
        wait_for(lambda: broker.queue("in").available == 0)
        context.send("out", body)

    bodies = ["good", "bad", "first", "second", "third", "bad"]  # whichever way they pair up
    for body in bodies:
        jms.send("in", body)
    run_until(worker, processed=4, dead_lettered=2)
    assert take_bodies(broker.url, "in.dead", 2) == ["bad", "bad"]


@SMALL_MESSAGES
def test_oversized_send_to_a_live_requester_is_a_failure(worker, jms, broker):
    worker.listener("in", max_attempts=1)(lambda message, context: context.send(message.jms_reply_to, 3000 * "a"))
    with jmsish.connect(broker.url) as connection:
        jms.send("in", "a", reply_to=connection.create_session().create_temporary_queue())
        run_until(worker, dead_lettered=1)
    assert worker.health.processed == 0


def test_pause_survives_an_error_without_text(worker, jms):
    class Unprintable(ConnectionError):
        def __str__(self):
            raise RuntimeError

    errors = [Unprintable()]

    @worker.listener("in", pause_on=ConnectionError, backoff=0)
    def handle(message):
        if errors:
            raise errors.pop()

    jms.send("in", "a")
    run_until(worker, processed=1)
    assert worker.health.paused == 1


def test_attempts_survive_a_reconnect(app, jms, broker):
    broker.declare_queue("in")
    attempts, address = [], urlsplit(broker.listen().url)
    with closing(Relay((address.hostname, address.port))) as proxy:
        worker = app.Worker(proxy.url)

        @worker.listener("in", backoff=0)
        def handle(message, context):
            attempts.append(context.attempt)
            if len(attempts) == 4:
                proxy.cut()
                wait_for(lambda: not worker.health.connected)
            assert len(attempts) == 5

        jms.send("in", "a")
        run_until(worker, processed=1)
    assert attempts == [1, 2, 3, 4, 5]  # the broker's own count would give 2


def test_copy_that_has_expired_on_its_way_is_not_handled(worker, jms, broker):
    """ActiveMQ Classic extends the expiry of a delayed message."""
    record = {"queue": "queue://in", "attempts": 1, "due": 1, "expiration": 2}
    jms.send("in", "a", properties={f"jmsish_retry_{name}": value for name, value in record.items()})
    worker.listener("in", retry="requeue")(forward)
    run_until(worker, dead_lettered=1)
    assert "expired" in take(broker.url, "in.dead")[0].properties["jmsish_error"]
    take(broker.url, "out", 0)


@pytest.mark.safety
@with_and_without_transactions
def test_message_that_the_broker_has_taken_back_sends_no_output(app, jms, broker, profile):
    worker, calls = app.Worker(broker.url, profile=profile), []

    @worker.listener("in")
    def handle(body: str, context):
        calls.append(body)
        context.send("out", f"call {len(calls)}")
        if len(calls) == 1:  # what RabbitMQ 4.3 does at its consumer timeout
            (unit,) = getattr(worker, "_target", worker)._supervisor.units
            unit._jobs[0].delivery.remote_state = RELEASED

    jms.send("in", "a")
    run_until(worker, processed=1)
    assert take_bodies(broker.url, "out") == ["call 2"]
