"""No limit or quirk of a real broker costs a message, or counts against one."""

import threading
from collections import Counter
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.app.sync.worker import committer
from tests.interop.loss.test_worker_causes import Flow, numbers
from tests.interop.support import RABBITMQ, REAL_BROKERS, TIMEOUT, drain_queue, on_brokers
from tests.support.app import blocking_api, run_until, take, wait_for
from tests.support.relay import UP, Relay


def feed_groups(flow, bodies):
    """Send bodies such as "a1", whose letter is their group."""
    with jmsish.JMSTemplate(flow.server.url) as jms:
        for body in bodies:
            jms.send(flow.source, body, properties={"JMSXGroupID": body[0]})


@on_brokers(*RABBITMQ)
@pytest.mark.parametrize("api", ["sync", "aio"])
def test_concurrency_of_200_with_default_settings(server, api):
    flow, everyone = Flow(server), threading.Barrier(200)
    with blocking_api(api) as module:
        flow.worker = module.Worker(server.url)
        flow.listen(lambda body, context: everyone.wait(TIMEOUT) and None, concurrency=200)
        bodies = flow.feed(numbers(400))
        flow.run(400)
    assert sorted(drain_queue(server.url, flow.target, 400), key=int) == bodies
    assert (flow.worker.health.failures, flow.worker.health.paused) == (0, 0)


@on_brokers(*RABBITMQ)
def test_groups_keep_their_order_on_rabbitmq(server):
    def fail_once(body, context):
        if flow.calls[body] == 1 and body[-1] in "37":
            raise KeyError if body[-1] == "3" else OSError

    flow, bodies = Flow(server), [f"{group}{number:02}" for number in range(20) for group in "abcde"]
    flow.listen(fail_once, concurrency=8, pause_on=OSError)
    feed_groups(flow, bodies)
    flow.run(100)
    assert sorted(drain_queue(server.url, flow.target, 100), key=lambda body: body[0]) == sorted(bodies)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 4])
def test_restarts_during_a_pause_delete_nothing(server, concurrency):
    """The queue deletes a message at its 21st return."""
    is_down, attempts, dead_count = True, set(), 0

    def use_database(body, context):
        attempts.add(context.attempt)
        if is_down:
            raise OSError

    flow, bodies = Flow(server), ["a1", "a2", "a3", "a4"]
    flow.listen(use_database, concurrency=concurrency, pause_on=OSError, backoff=3600, max_backoff=3600)
    feed_groups(flow, bodies)
    for _ in range(25):
        with flow.worker:
            wait_for(
                lambda count=dead_count: flow.worker.health.paused or count + flow.worker.health.dead_lettered == 4
            )
        dead_count += flow.worker.health.dead_lettered
    is_down = False
    with flow.worker:
        wait_for(lambda: flow.worker.health.processed + dead_count + flow.worker.health.dead_lettered == 4)
    letters = take(server.url, flow.dead, 4 - flow.worker.health.processed)
    outputs = drain_queue(server.url, flow.target, flow.worker.health.processed)
    assert sorted([*(letter.body for letter in letters), *outputs]) == bodies
    assert attempts == {1}
    assert not [name for letter in letters for name in letter.annotations if "jmsish" in name]
    if concurrency == 1:  # otherwise the queue puts what returns behind what has returned before
        assert outputs == bodies[1:]


@on_brokers("rabbitmq:quorum")
def test_forbidden_destination_costs_the_other_messages_nothing(server):
    """RabbitMQ ends the session that the worker's sends share."""
    flow, forbidden = Flow(server), server.create_queue("forbidden")

    @flow.worker.listener(flow.source, concurrency=10, max_attempts=2, backoff=0, dead_letter=flow.dead)
    def handle(body: str, context):
        flow.calls[body] += 1
        context.send(forbidden if int(body) % 20 == 7 else flow.target, body)

    bodies = flow.feed(numbers(100))
    flow.run(95, 5)
    guilty = [body for body in bodies if int(body) % 20 == 7]
    assert sorted((letter.body for letter in take(server.url, flow.dead, 5)), key=int) == guilty
    assert set(drain_queue(server.url, flow.target, 95)) == set(bodies) - set(guilty)
    assert (flow.calls, flow.worker.health.failures) == (Counter(bodies), 10)


@on_brokers("rabbitmq:classic")
def test_forbidden_routing_key_repeats_no_other_send(server):
    """RabbitMQ checks a topic permission at the transfer, and then ends the session."""
    flow = Flow(server)
    exchange = flow.target.name.removeprefix(server.queue_prefix)
    server.manage("PUT", f"exchanges/%2F/{exchange}", {"type": "topic"})
    server.manage("POST", f"bindings/%2F/e/{exchange}/q/{exchange}", {"routing_key": "#"})
    server.manage("PUT", "topic-permissions/%2F/guest", {"exchange": exchange, "write": "^yes", "read": ".*"})

    @flow.worker.listener(flow.source, concurrency=20, max_attempts=3, backoff=0, dead_letter=flow.dead)
    def handle(body: str, context):
        context.send(f"/exchanges/{exchange}/{'no' if int(body) % 50 == 25 else 'yes'}", body)

    bodies = flow.feed(numbers(150))
    flow.run(147, 3)
    guilty = sorted((letter.body for letter in take(server.url, flow.dead, 3)), key=int)
    assert guilty == ["25", "75", "125"]
    assert sorted([*guilty, *drain_queue(server.url, flow.target, 147)], key=int) == bodies


@on_brokers("rabbitmq:quorum")
def test_full_queue_stalls_no_other_destination(server):
    flow, other = Flow(server, "full"), server.create_queue()
    flow.fill_target()  # a quorum queue that is not yet full accepts every send that is already under way
    listener = flow.worker.listener(flow.source, concurrency=30, backoff=0.05, dead_letter=flow.dead)
    listener(lambda message, context: context.send(flow.target if int(message.body) < 20 else other, message.body))
    flow.feed(numbers(20))
    with flow.worker:
        wait_for(lambda: flow.worker.health.paused)
        others = flow.feed(numbers(50)[20:])
        assert sorted(drain_queue(server.url, other, 30)) == others
        assert sorted(flow.consume_outputs(20), key=int) == numbers(20)


@on_brokers("classic-defaults")
@pytest.mark.parametrize("batch_size", [50, "auto"])
def test_batch_that_is_blocked_by_its_own_sends_goes_on(server, batch_size, monkeypatch):
    """Classic counts uncommitted sends against a queue's memory limit, and for ever if a repeat overlaps them."""
    outcomes, early_repeats = {}, []

    def start_send(producer, send, is_confirmed, original=committer.start_send):
        if send.content in outcomes and not all(outcome.done() for outcome in outcomes.values()):
            early_repeats.append(send.content.strip())
        outcome = outcomes[send.content] = original(producer, send, is_confirmed)
        return outcome

    monkeypatch.setattr(committer, "start_send", start_send)
    monkeypatch.setattr(committer, "_BATCH_CONFIRM_SECONDS", TIMEOUT)
    flow = Flow(server, "blocked", send_timeout=0.2)
    flow.listen(batch_size=batch_size, max_pause=None)
    bodies = flow.feed([body.ljust(1000) for body in numbers(60)])
    with flow.worker:
        assert flow.consume_outputs(60) == bodies
    assert (flow.calls, flow.worker.health.failures, early_repeats) == (Counter(bodies), 0, [])


class CutAfterDischarge(Relay):
    """Once armed, passes on the client's next commit or rollback, and then ends the connection."""

    is_armed = False

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            sink.sendall(data)
            if direction == UP and self.is_armed and b"\x00\x53\x32" in data:
                self.is_armed = False
                self.cut()


@on_brokers("artemis")
def test_cut_after_the_handler_strands_no_redelivered_message(server):
    flow, address = Flow(server), urlsplit(server.url)
    bodies = flow.feed(numbers(8))
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(flow.source)
        assert all(consumer.receive(TIMEOUT) for _ in bodies)
    with closing(CutAfterDischarge((address.hostname, address.port))) as proxy:
        flow.worker = jmsish.Worker(proxy.url)
        flow.listen(lambda body, context: setattr(proxy, "is_armed", flow.calls[body] == 1), max_deliveries=9)
        with flow.worker:
            assert sorted(flow.consume_outputs(8)) == bodies
    flow.check([])


@on_brokers("artemis")
def test_requeue_to_a_subscriptions_own_queue_is_refused(server):
    """Artemis accepts a send to such a queue, and drops it."""
    for kind in (jmsish.Queue, jmsish.Topic):
        name = f"{server.create_queue().name}::{server.create_queue().name}"
        with jmsish.connect(server.url) as connection:
            connection.create_session().create_consumer(kind(name), prefetch=0)
            worker = jmsish.Worker(server.url)
            worker.listener(jmsish.Queue(name), retry="requeue", backoff=0, concurrency=8)(
                lambda m, context: 1 / (context.attempt - 1)
            )
            connection.create_session().create_producer(kind(name)).send("a")
            if kind is jmsish.Queue:
                run_until(worker, processed=1)
            else:
                with pytest.raises(jmsish.UnsupportedFeatureError, match="would drop the copies"):
                    worker.start()
                assert worker.health.failures == 0  # no unit got ahead of the check


@on_brokers(*REAL_BROKERS)
def test_smallest_dead_letter_is_accepted(server, monkeypatch):
    """It has no address of its own. A worker sends it if the broker refuses the larger forms."""
    monkeypatch.setattr(
        "jmsish.app.policy.Decision.__new__.__defaults__", (0.0, "", False, jmsish.app.policy.Detail.NOTHING)
    )
    flow = Flow(server)
    flow.listen(lambda body, context: 1 / 0, max_attempts=1)
    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.source, "a", properties={"tenant": "eu"}, message_id="ID:1", time_to_live=600)
    flow.run(0, 1)
    (letter,) = flow.check([], 1)
    assert (letter.body, letter.jms_message_id, letter.jms_expiration) == ("a", "ID:1", 0)
    assert "jmsish_error" not in letter.properties
    assert letter.properties["tenant"] == "eu"
