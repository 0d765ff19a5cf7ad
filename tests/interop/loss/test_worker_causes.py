"""Each row of the Worker's failure table, on every broker. No good message is dead-lettered, and no output repeats."""

import threading
import time
from collections import Counter
from contextlib import suppress

import pytest

import jmsish
from tests.interop.support import JAVA_BROKERS, REAL_BROKERS, TIMEOUT, drain_queue, extended, fill, not_with, on_brokers
from tests.support.app import record_waits, restart_after_crashes, take, wait_for

all_brokers = on_brokers(*REAL_BROKERS, "bundled")
batch_sizes = pytest.mark.parametrize("batch_size", [1, "auto"])

TRIES = 25  # above every default delivery limit


class Flow:
    """A source, a target and a dead-letter queue, and a worker between them."""

    def __init__(self, server, target="plain", **options):
        self.server = server
        self.source, self.target, self.dead = server.create_queue(), server.create_queue(target), server.create_queue()
        self.worker = jmsish.Worker(server.url, **options)
        self.calls = Counter()

    def listen(self, before_send=lambda body, context: None, **options):
        def handle(body: str, context):
            self.calls[body] += 1
            context.send(self.target, body)
            return before_send(body, context)

        options = {"backoff": 0, "max_backoff": 0, "dead_letter": self.dead, **options}
        self.worker.listener(self.source, **options)(handle)

    def feed(self, bodies):
        fill(self.server.url, self.source, bodies)
        return bodies

    def run(self, processed, dead_lettered=0):
        with self.worker:
            self.wait(processed, dead_lettered)

    def wait(self, processed, dead_lettered=0):
        wait_for(lambda: self.worker.health.processed + self.worker.health.dead_lettered >= processed + dead_lettered)

    def check(self, outputs, dead_letters=0):
        """Assert that the target holds exactly `outputs`, in order, and return the dead letters."""
        assert drain_queue(self.server.url, self.target, len(outputs)) == outputs
        take(self.server.url, self.source, 0)
        return take(self.server.url, self.dead, dead_letters)

    def fill_target(self, body="filler"):
        with suppress(jmsish.JMSError), jmsish.JMSTemplate(self.server.url, timeout=1) as jms:
            for _ in range(2000):
                jms.send(self.target, body)
            pytest.fail("the target never became full")

    def consume_outputs(self, count):
        """Empty the target until `count` outputs have come, and return them."""
        outputs = []
        with jmsish.connect(self.server.url) as connection:
            consumer = connection.create_session().create_consumer(self.target)
            while len(outputs) < count:
                if not (body := consumer.receive(TIMEOUT).body).startswith("filler"):
                    outputs.append(body)
        return outputs


def numbers(count):
    return [str(number) for number in range(count)]


@all_brokers
@batch_sizes
def test_failed_and_permanent_errors(server, batch_size):
    def fail(body, context):
        if body == "permanent":
            raise jmsish.DeadLetter("no such customer")
        if body == "poison" or (body == "flaky" and context.attempt < 3):
            raise KeyError(body)

    flow = Flow(server)
    flow.listen(fail, batch_size=batch_size)
    flow.feed([*numbers(20), "flaky", "poison", "a", "permanent", "b"])
    flow.run(23, 2)
    letters = flow.check([*numbers(20), "flaky", "a", "b"], 2)
    assert [(each.body, each.properties["jmsish_attempts"]) for each in letters] == [("poison", 5), ("permanent", 1)]
    assert flow.calls == Counter([*numbers(20), "a", "b", "permanent", *3 * ["flaky"], *5 * ["poison"]])


@all_brokers
def test_message_that_expires_is_not_tried_again(server):
    flow = Flow(server)
    flow.listen(lambda body, context: 1 / 0, backoff=3600)
    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.source, "late", time_to_live=600)
    flow.run(0, 1)
    [letter] = flow.check([], 1)
    assert "expired" in letter.properties["jmsish_error"]
    assert (letter.jms_expiration, flow.calls) == (0, {"late": 1})


@all_brokers
def test_pause_outlasts_delivery_limit(server):
    def use_database(body, context):
        assert context.attempt == 1
        if body == "0" and flow.calls[body] < TRIES:
            raise ConnectionError

    flow = Flow(server)
    flow.listen(use_database, pause_on=(ConnectionError,), max_attempts=1)
    bodies = flow.feed(numbers(3))
    flow.run(3)
    flow.check(bodies)
    assert (flow.worker.health.failures, flow.worker.health.paused) == (0, 1)


@all_brokers
@batch_sizes
def test_full_target_pauses(server, batch_size, monkeypatch):
    flow = Flow(server, "full", send_timeout=0.05)  # Artemis stops giving credit after it has refused some sends
    flow.listen(max_attempts=1, batch_size=batch_size)
    bodies = flow.feed(numbers(30))
    waits = record_waits(monkeypatch)
    with flow.worker:
        wait_for(lambda: len(waits) >= TRIES or flow.worker.health.processed == 30)  # Classic can admit more
        outputs = flow.consume_outputs(30)
        flow.wait(30)
    may_overtake = batch_size == "auto" and not server.transactions
    assert (sorted(outputs, key=int) if may_overtake else outputs) == bodies
    flow.check([])
    assert (flow.calls, flow.worker.health.failures) == (Counter(bodies), 0)


@on_brokers("artemis", "classic-defaults")
@batch_sizes
def test_blocked_target_pauses(server, batch_size):
    flow = Flow(server, "blocked", send_timeout=0.1)
    flow.fill_target("filler" + 2000 * "x")
    flow.listen(max_attempts=1, batch_size=batch_size)
    bodies = flow.feed(numbers(6))
    with flow.worker:
        # Classic's advisories sometimes leave flow control off for a connection.
        wait_for(lambda: "paused" in str(flow.worker.health.problem) or flow.worker.health.processed == 6)
        assert flow.worker.health.paused or server.name == "classic-defaults"
        assert flow.consume_outputs(6) == bodies
        flow.wait(6)
        assert flow.worker.health
    assert [body for body in drain_queue(server.url, flow.target) if not body.startswith("filler")] == []
    flow.check([])
    assert (flow.calls, flow.worker.health.failures) == (Counter(bodies), 0)


@all_brokers
def test_pause_ends_at_max_pause(server):
    flow = Flow(server, "full", send_timeout=0.05)
    flow.listen(max_pause=0.05)
    bodies = flow.feed(numbers(15))
    with flow.worker:
        flow.wait(15)
    health = flow.worker.health
    letters = take(server.url, flow.dead, health.dead_lettered)
    assert letters and all("max_pause" in letter.properties["jmsish_error"] for letter in letters)
    outputs = drain_queue(server.url, flow.target, health.processed)
    assert sorted(outputs + [letter.body for letter in letters], key=int) == bodies


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("batch_size", [1, *extended("auto")])
def test_memory_alarm_does_not_multiply_output(server, batch_size):
    flow = Flow(server, timeout=0.2, connect_timeout=TIMEOUT, request_timeout=TIMEOUT, close_timeout=TIMEOUT)
    is_alarmed = threading.Event()

    def wait_for_alarm(body, context):
        assert body == "0" or is_alarmed.wait(TIMEOUT)

    flow.listen(wait_for_alarm, batch_size=batch_size)
    bodies = flow.feed(numbers(4))
    with flow.worker:
        flow.wait(1)
        try:
            server.control("set_vm_memory_high_watermark", "0")
            wait_for(lambda: server.manage("GET", "nodes")[0].get("mem_alarm"))
            is_alarmed.set()
            wait_for(lambda: "paused" in str(flow.worker.health.problem))
        finally:
            server.control("set_vm_memory_high_watermark", "0.6")  # takes several of the worker's timeouts
        flow.wait(4)
    flow.check(bodies)
    assert (flow.calls, flow.worker.health.failures) == (Counter(bodies), 0)


@on_brokers(*REAL_BROKERS)
@batch_sizes
def test_topic_without_subscribers_is_no_failure(server, batch_size):
    flow = Flow(server)
    flow.listen(lambda body, context: context.send("topic://nobody.listens", body), batch_size=batch_size)
    bodies = flow.feed(numbers(5))
    flow.run(5)
    flow.check(bodies)
    assert flow.worker.health.failures == 0


@all_brokers
@pytest.mark.parametrize("answer", ["return", "context.send"])
def test_departed_requester_is_no_failure(server, answer):
    def reply(body, context):
        return "done" if answer == "return" else context.send(context.message.jms_reply_to, "done")

    flow = Flow(server)
    flow.listen(reply)
    with jmsish.connect(server.url) as connection:
        session = connection.create_session()
        # Classic reports a missing queue as forbidden.
        named = [] if server.name == "classic" else [server.create_queue("missing")]
        for number, reply_to in enumerate([session.create_temporary_queue(), *named]):
            session.create_producer(flow.source).send(str(number), reply_to=reply_to)
    flow.run(1 + len(named))
    flow.check(numbers(1 + len(named)))
    assert flow.worker.health.failures == 0


@all_brokers
def test_clean_stops_are_not_counted(server):
    attempts = []

    def fail(body, context):
        attempts.append(context.attempt)
        if len(attempts) <= stops:
            raise KeyError

    stops = 12
    flow = Flow(server)
    flow.listen(fail, backoff=3600, max_attempts=100)
    bodies = flow.feed(numbers(2))
    for _ in range(stops):
        with flow.worker:
            wait_for(lambda: flow.worker.health.failures or flow.worker.health.dead_lettered)
    flow.run(2)
    outputs = drain_queue(server.url, flow.target, 2)
    assert (outputs if server.name in ("artemis", "broker-j", "bundled") else sorted(outputs)) == bodies
    flow.check([])
    assert set(attempts) == {1}


@on_brokers("artemis", "classic", "broker-j", "rabbitmq:quorum", "bundled")
@pytest.mark.parametrize(
    ("size", "options"),
    [
        (10, {"concurrency": 3}),
        pytest.param(10, {}, marks=pytest.mark.extended),
        pytest.param(10, {"batch_size": "auto"}, marks=pytest.mark.extended),
        pytest.param(10, {"batch_size": 10}, marks=pytest.mark.extended),
        pytest.param(10, {"concurrency": 3, "batch_size": "shared"}, marks=pytest.mark.extended),
        pytest.param(300_000, {}, marks=pytest.mark.extended),
    ],
    ids=["concurrent", "default", "auto", "batch", "shared", "large"],
)
def test_only_the_message_that_kills_the_process_is_dead_lettered(server, size, options):
    if size > 100_000 and server.name == "artemis":
        pytest.xfail("Artemis reports no delivery count for a large message, and moves it to its own DLQ in the end")
    flow = Flow(server)
    guilty = "crash".ljust(size)
    flow.feed(["0", "1", guilty, "2", "3", "4", "5"])
    arguments = [server.url, flow.source.name, flow.target.name, flow.dead.name]
    with restart_after_crashes(*arguments, max_deliveries=4, **options):
        outputs = drain_queue(server.url, flow.target, 6)
    [letter] = take(server.url, flow.dead)
    assert letter.body == guilty
    outputs += drain_queue(server.url, flow.target)
    assert sorted(outputs if server.transactions else set(outputs)) == numbers(6)


@on_brokers(*JAVA_BROKERS, "classic-defaults", "bundled")
def test_requeued_copy_keeps_its_identity_and_is_not_early(server):
    seen = []

    def fail(body, context):
        message = context.message
        if body == "flaky":
            seen.append((context.attempt, message.jms_message_id, message.jms_expiration, time.time()))
            assert context.attempt == 3

    flow = Flow(server)
    flow.listen(fail, retry="requeue", backoff=0.2, max_backoff=0.2)
    message = jmsish.TextMessage("flaky")
    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.source, message, time_to_live=600)
        jms.send(flow.source, "next")
    flow.run(2)
    refuses_copy = server.name == "broker-j" and not server.is_recommended
    flow.check(["flaky", "next"] if refuses_copy else ["next", "flaky"])
    assert [each[:3] for each in seen] == [(n, message.jms_message_id, message.jms_expiration) for n in (1, 2, 3)]
    assert all(later[3] - earlier[3] >= 0.2 for earlier, later in zip(seen, seen[1:], strict=False))


@on_brokers("artemis")
def test_requeued_copy_reaches_only_its_own_subscription(server):
    topic, calls = jmsish.Topic(server.create_queue().name), Counter()
    worker = jmsish.Worker(server.url)
    for name in ("mail", "audit"):

        @worker.listener(topic, subscription=f"{name}-{id(worker)}", shared=True, retry="requeue", backoff=0.01)
        def handle(body: str, context, name=name):
            calls[name] += 1
            assert name == "audit" or context.attempt == 3

    with worker:
        fill(server.url, topic, ["event"])
        wait_for(lambda: calls["mail"] == 3 and worker.health.processed >= 2)
    assert calls == {"mail": 3, "audit": 1}


@on_brokers("rabbitmq:quorum")
def test_requeue_is_refused_without_delays(server):
    flow = Flow(server)
    flow.listen(retry="requeue")
    with pytest.raises(jmsish.UnsupportedFeatureError, match="use retry='hold'"):
        flow.worker.start()


@on_brokers("rabbitmq:classic")
def test_dead_letter_is_not_routed_by_cc(server):
    flow = Flow(server)
    flow.listen(lambda body, context: 1 / 0, max_attempts=1)
    properties = {"headers": {"CC": [flow.source.name], "nested": {"a": [1]}, "n": 7}, "delivery_mode": 2}
    body = {"routing_key": "nowhere", "properties": properties, "payload": "a", "payload_encoding": "string"}
    assert server.manage("POST", "exchanges/%2F/amq.default/publish", body)["routed"]
    flow.run(0, 1)
    [letter] = flow.check([], 1)
    assert (letter.properties["n"], "x-cc" in letter.annotations) == (7, False)


@on_brokers("classic")
@not_with("defaults")
def test_dead_letter_is_not_scheduled_again(server):
    flow = Flow(server)
    flow.listen(lambda body, context: 1 / 0, max_attempts=1)
    schedule = {"AMQ_SCHEDULED_PERIOD": jmsish.Long(10), "AMQ_SCHEDULED_REPEAT": jmsish.Int(2)}
    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.source, "a", properties=schedule)
    flow.run(0, 3)
    for letter in flow.check([], 3):
        assert not [name for name in [*letter.properties, *letter.annotations] if "sched" in name.lower()]


@on_brokers("artemis")
def test_restart_keeps_order_despite_redelivery_delay_without_prefetch(server):
    flow = Flow(server)
    flow.source = server.create_queue("delayed")
    flow.listen(lambda body, context: flow.worker.stop() if int(body) % 3 == 2 else None, prefetch=0)
    bodies = flow.feed(numbers(9))
    for _ in range(3):
        flow.worker.run()
    flow.check(bodies)
