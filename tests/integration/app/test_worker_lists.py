"""`list_size` on the bundled broker and its emulations. The inbox's part is tested with the outbox."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

import jmsish
import jmsish.aio
from jmsish.app.context import MessageList
from jmsish.app.job import examine
from jmsish.testing import Harness
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.list_scenarios import (
    ListScenarios,
    collect,
    fail_on,
    send_backlog,
    spell,
    wait_until_in_flight,
)
from tests.support.scenarios.shared_commit_scenarios import numbers


@contextmanager
def open_site(**options):
    with jmsish.EmbeddedBroker(**options) as broker, Site(broker.listen().url, "in", "out", "dead") as site:
        for name in ("in", "out", "dead"):
            broker.declare_queue(name)
        site.broker = broker
        yield site


@pytest.fixture
def site():
    with open_site() as site:
        yield site


class TestBundledBroker(ListScenarios):
    pass


@pytest.mark.parametrize("profile", ["artemis", "activemq", "rabbitmq", "broker-j", "qpidd", "servicebus", "solace"])
def test_lists_are_full_on_every_emulation(app, profile):
    with open_site(profile=profile) as site:
        worker = app.Worker(site.url)
        calls = collect(site, worker, list_size=150)
        send_backlog(site, bodies := numbers(310))
        run_until(worker, processed=310)
        assert ([len(call) for call in calls], sum(calls, [])) == ([150, 150, 10], bodies)
        take(site.url, "in", 0)


@pytest.mark.parametrize("profile", ["rabbitmq", "servicebus"])
def test_waiting_list_fills_where_the_prefetch_starts_at_zero(app, profile):
    with open_site(profile=profile) as site:
        worker = app.Worker(site.url)
        calls = collect(site, worker, list_size=40, list_wait=3600)
        with worker:
            site.send(*numbers(40))
            wait_for(lambda: calls)
    assert calls == [numbers(40)]


@pytest.mark.safety
def test_messages_that_were_fetched_for_their_order_go_back_before_a_suspect_is_called():
    with open_site(profile="rabbitmq") as site, jmsish.JMSTemplate(site.url) as jms:
        worker = jmsish.Worker(site.url)

        def wait_for_the_others(bodies, context):
            if bodies == ["a"]:
                wait_for(lambda: jms.queue_info("in").available == 3)

        calls = collect(site, worker, wait_for_the_others, max_deliveries=2)
        send_backlog(site, "abcd")
        site.fail_deliveries(1, count=4)
        run_until(worker, processed=4)
    assert spell(calls) == "a b c d"


def test_large_messages_make_shorter_lists(site, app):
    worker = app.Worker(site.url, prefetch_bytes=25_000)
    calls = collect(site, worker)
    send_backlog(site, ["x" * 10_000] * 7)
    run_until(worker, processed=7)
    assert [len(call) for call in calls] == [3, 3, 1]


@dataclass
class Reading:
    value: int


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [(list[Reading], Reading(7)), (Sequence[dict], {"value": 7}), (list[bytes], b'{"value":7}')],
    ids=str,
)
def test_annotation_selects_the_type_of_each_element(site, annotation, expected):
    worker, calls = jmsish.Worker(site.url), []

    @site.listen(worker, list_size=5)
    def store(bodies: annotation):
        calls.append(bodies)

    send_backlog(site, ['{"value":7}'] * 2)
    run_until(worker, processed=2)
    assert calls == [[expected] * 2]


def test_without_an_annotation_the_elements_are_messages(site):
    worker, calls = jmsish.Worker(site.url), []
    site.listen(worker, list_size=5)(lambda messages: calls.append([message.body for message in messages]))
    send_backlog(site, "ab")
    run_until(worker, processed=2)
    assert calls == [["a", "b"]]


def test_undecodable_body_is_dead_lettered_at_once_and_alone(site):
    worker, calls = jmsish.Worker(site.url), []

    @site.listen(worker, list_size=4)
    def store(readings: list[Reading]):
        calls.append([reading.value for reading in readings])

    send_backlog(site, ['{"value":0}', '{"value":1}', "nonsense", '{"value":3}'])
    run_until(worker, processed=3, dead_lettered=1)
    assert (calls, take_bodies(site.url, "dead"), worker.health.failures) == ([[0, 1], [3]], ["nonsense"], 1)


def test_without_list_size_a_list_is_one_json_array(site):
    worker, calls = jmsish.Worker(site.url), []

    @site.listen(worker)
    def store(values: list[int], context):
        calls.append((values, context.messages == [context.message]))

    send_backlog(site, ["[1,2]", "[3]"])
    run_until(worker, processed=2)
    assert calls == [([1, 2], True), ([3], True)]


@pytest.mark.parametrize("bodies", ["a", "abc"])
def test_context_has_the_messages_and_observers_get_each(site, app, bodies):
    worker, observed = app.Worker(site.url), []

    def act(bodies, context):
        with pytest.raises(jmsish.IllegalStateError, match="context.messages"):
            context.message  # noqa: B018
        assert [message.body for message in context.messages] == bodies
        context.state["stored"] = len(bodies)

    collect(site, worker, act)
    worker.observer(lambda context, error: observed.append((context.message.body, context.state["stored"], error)))
    send_backlog(site, bodies)
    run_until(worker, processed=len(bodies))
    assert observed == [(body, len(bodies), None) for body in bodies]
    assert sum(worker.health.listeners[0].duration_counts) == 1


def test_indexing_the_messages_walks_them_only_once():
    class Counting(list):
        walks = 0

        def __iter__(self):
            self.walks += 1
            return super().__iter__()

    context = jmsish.ListenerContext()
    context._message_list = MessageList(originals := Counting(map(jmsish.TextMessage, "abc")))
    context.messages.reverse()
    walks = originals.walks
    assert [context.messages[index].body for index in range(3)] == [*"abc"]
    assert originals.walks == walks


def test_observer_gets_the_message_of_a_dead_letter(site):
    worker, observed = jmsish.Worker(site.url), []
    collect(site, worker, fail_on("b", jmsish.DeadLetter))
    worker.observer(lambda context, error: observed.append((context.message.body, error is None)))
    send_backlog(site, "abc")
    run_until(worker, processed=2, dead_lettered=1)
    assert observed == [("a", True), ("b", False), ("c", True)]


def test_send_without_the_inbox_is_refused(site):
    worker = jmsish.Worker(site.url)
    collect(site, worker, lambda bodies, context: context.send("out", "early"), max_attempts=1)
    send_backlog(site, "a")
    run_until(worker, dead_lettered=1)
    assert "only under the inbox" in take(site.url, "dead")[0].properties["jmsish_error"]
    take(site.url, "out", 0)


@pytest.mark.parametrize("count", [1, 2])
def test_result_is_no_reply(site, count):
    worker = jmsish.Worker(site.url)
    collect(site, worker, lambda bodies, context: "stored")
    with jmsish.JMSTemplate(site.url) as jms:
        for body in numbers(count):
            jms.send("in", body, reply_to="out")
    run_until(worker, processed=count)
    take(site.url, "out", 0)


def test_middleware_that_takes_lists_runs_once_for_each_call(site):
    worker, seen = jmsish.Worker(site.url), []

    def audit(context, call_next):
        context.messages[0].clear_properties()
        context.messages[0].properties["audited"] = True
        return call_next()

    audit.takes_lists = True
    worker.middleware(audit)
    collect(site, worker, lambda bodies, context: seen.append(["audited" in m.properties for m in context.messages]))
    send_backlog(site, "ab")
    run_until(worker, processed=2)
    assert seen == [[True, False]]


def test_time_limit_covers_one_call(site):
    calls = []

    async def run():
        worker = jmsish.aio.Worker(site.url)

        @site.listen(worker, list_size=4, time_limit=1, max_attempts=1)
        async def store(bodies: list[str]):
            calls.append(bodies)
            if len(bodies) > 2:
                await asyncio.Event().wait()

        async with worker:
            await asyncio.to_thread(wait_for, lambda: worker.health.processed == 4)

    send_backlog(site, "abcd")
    asyncio.run(run())
    assert spell(calls) == "abcd ab cd"


@pytest.mark.parametrize(("last_call", "left"), [("abcd", "ABCDe"), ("ab", "ABcde"), ("cd", "CDe"), ("c", "Cde")])
def test_handler_that_exits_has_each_delivery_of_its_call_counted(site, last_call, left):
    """Each longer list is halved. A capital letter is a message that the broker has counted."""

    def halve_or_exit(bodies, context):
        if last_call in "".join(bodies):
            raise SystemExit if len(bodies) == len(last_call) else KeyError

    worker = jmsish.Worker(site.url)
    collect(site, worker, halve_or_exit, list_size=4)
    send_backlog(site, "abcde")
    with pytest.raises(SystemExit), worker:
        wait_for(lambda: not worker.health.alive)
    expected = [(letter.lower(), 1 + letter.isupper()) for letter in left]
    assert [(each.body, each.delivery_count) for each in take(site.url, "in", len(left))] == expected


def test_list_that_fails_during_a_stop_is_not_halved(site):
    worker = jmsish.Worker(site.url)

    def stop_and_fail(bodies, context):
        worker.stop()
        raise KeyError

    calls = collect(site, worker, stop_and_fail)
    send_backlog(site, "abcd")
    with worker:
        wait_for(lambda: calls)
    assert (spell(calls), take_bodies(site.url, "in", 4)) == ("abcd", [*"abcd"])


def test_first_message_that_expires_in_an_outage_is_dead_lettered_as_without_a_list(site):
    worker = jmsish.Worker(site.url, clock=lambda: time.time() + 7200 * bool(calls))

    def fail_once(bodies, context):
        if len(calls) == 1:
            raise jmsish.DependencyDown

    calls = collect(site, worker, fail_once)
    with jmsish.JMSTemplate(site.url) as jms:
        jms.send("in", "a", time_to_live=3600)
        jms.send("in", "b")
    run_until(worker, processed=1)
    assert (spell(calls), take_bodies(site.url, "dead")) == ("ab b", ["a"])


def test_subscription_gets_lists(site, app):
    worker, calls = app.Worker(site.url), []

    @worker.listener("topic://events", subscription="s", shared=True, durable=True, list_size=3, list_wait=TIMEOUT)
    def store(bodies: list[str]):
        calls.append(bodies)

    with worker, jmsish.JMSTemplate(site.url) as jms:
        for body in "abcdef":
            jms.send("topic://events", body)
        wait_for(lambda: worker.health.processed == 6)
    assert spell(calls) == "abc def"


def test_replayed_dead_letters_have_their_topic_in_a_list(site):
    worker, topics = jmsish.Worker(site.url), []

    @worker.listener("topic://events", list_size=2, list_wait=TIMEOUT)
    def store(messages):
        topics.extend(str(message.jms_destination) for message in messages)

    record = {"jmsish_original_destination": "topic://events", "jmsish_original_topic": "topic://events.paid"}
    with worker, jmsish.JMSTemplate(site.url) as jms:
        for body in "ab":
            jms.send("topic://events", body, properties=record)
        wait_for(lambda: worker.health.processed == 2)
    assert topics == ["topic://events.paid"] * 2


def test_halves_are_not_called_once_the_consumer_is_gone(site, app):
    def cut_and_fail_once(bodies, context):
        if len(calls) == 1:
            site.cut_and_wait(worker)
            raise KeyError

    worker = app.Worker(site.relay_url)
    calls = collect(site, worker, cut_and_fail_once)
    send_backlog(site, "abcd")
    run_until(worker, processed=4)
    assert spell(calls) == "abcd a b c d"


def test_waiting_list_ends_with_its_consumer(site, app):
    worker = app.Worker(site.relay_url)
    calls = collect(site, worker, list_wait=3600)
    with worker:
        site.send(*"ab")
        wait_until_in_flight(worker, 2)
        site.relay.cut()
        wait_for(lambda: worker.health.processed == 2)
    assert spell(calls) == "a b"


def test_call_has_one_span_with_a_link_to_each_message(site, app):
    pytest.importorskip("opentelemetry.sdk")
    from tests.support.jms.telemetry import Recorder

    recorder = Recorder()
    worker = app.Worker(site.url, tracing=recorder.telemetry)
    collect(site, worker)
    with jmsish.JMSTemplate(site.url, tracing=recorder.telemetry) as jms:
        for body in "abc":
            jms.send("in", body)
    run_until(worker, processed=3)
    [span] = recorder.spans("process in")
    sends = recorder.spans("send in")
    assert [link.context.span_id for link in span.links] == [send.context.span_id for send in sends]
    assert [link.attributes["messaging.message.id"] for link in span.links] == [
        send.attributes["messaging.message.id"] for send in sends
    ]
    assert span.attributes["messaging.batch.message_count"] == 3


@contextmanager
def start_in_harness(fault=None, **options):
    worker, calls = jmsish.Worker(), []

    @worker.listener("in", list_size=4, **options)
    def store(bodies: list[str]):
        calls.append(bodies)

    with Harness(fault=fault) as harness:
        harness.start(worker)
        yield harness, calls


def test_list_wait_passes_on_the_clock_of_the_harness():
    with start_in_harness(list_wait=60) as (harness, calls):
        for body in "abcdef":
            harness.send("in", body)
        harness.advance(59)
        assert spell(calls) == "abcd"
        harness.advance(1)
        assert spell(calls) == "abcd ef"


def test_harness_names_list_wait_when_it_is_idle_or_times_out():
    with start_in_harness(list_wait=60) as (harness, _):
        harness.send("in", "a")
        harness.wait_until_idle()
        harness.advance(15)
        *_, after_wait, after_advance = harness._system.record.render().splitlines()
        assert after_wait.endswith("list_wait: in a harness, call advance(60)")
        assert after_advance.endswith("advance(45)")
        with pytest.raises(jmsish.OperationTimeoutError, match=r"list_wait.*advance\(45\)"):
            harness.broker.queue("in").wait_for_depth(5, timeout=0.01)


def test_message_that_expires_during_the_wait_is_left_out_and_counted(caplog):
    with start_in_harness(list_wait=60) as (harness, calls):
        for body, time_to_live in (("a", 30), ("b", None), ("c", 90)):
            harness.send("in", body, time_to_live=time_to_live)
        harness.advance(60)
    assert spell(calls) == "bc" and "expired" in caplog.text


@pytest.mark.parametrize(("fault", "repeats"), [("before_commit", 2), ("after_commit", 1), ("duplicate", 2)])
def test_faults_apply_to_each_message_of_a_list(fault, repeats):
    with start_in_harness(fault, list_wait=1) as (harness, calls):
        for body in "abc":
            harness.send("in", body)
        harness.advance(10)
    assert sorted(sum(calls, [])) == sorted("abc" * repeats)


def test_handler_can_be_called_directly():
    worker = jmsish.Worker()

    @worker.listener("in", list_size=4)
    def store(bodies: list[str], context):
        context.send("out", "".join(bodies))

    store(["a", "b"], context := jmsish.ListenerContext())
    assert [send.message.body for send in context.sent] == ["ab"]


def test_subclass_of_the_context_can_use_the_names_messages_failed_and_list_for_itself():
    class Recording(jmsish.ListenerContext):
        def __init__(self):
            self.messages = []
            self.failed = False
            super().__init__()
            self._list = []

    context = Recording()
    context.messages.append(context.message)
    context.send("out", "order")
    assert (len(context.messages), len(context.sent)) == (1, 1)
    assert context.failed is False


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"list_size": 0}, "list_size"),
        ({"list_size": 1001}, "list_size"),
        ({"list_size": None, "list_wait": 1}, "list_wait requires"),
        ({"list_wait": -1}, "list_wait"),
        ({"concurrency": 2}, "concurrency"),
        ({"batch_size": 10}, "batch_size"),
        ({"batch_size": "auto"}, "batch_size"),
        ({"prefetch": 9}, "prefetch=9"),
        ({"prefetch": 0}, "prefetch=0"),
        ({"type": "reading"}, "type"),
        ({"reply_errors": True}, "reply_errors"),
        ({"max_deliveries": 1}, "max_deliveries"),
        ({"middleware": [lambda context, call_next: call_next()]}, "takes_lists"),
    ],
)
def test_options_that_do_not_suit_lists_are_refused(options, text):
    with pytest.raises(ValueError, match=text):
        jmsish.Worker().listener("in", **{"list_size": 10} | options)


@pytest.mark.parametrize("annotation", [dict, str, Reading, jmsish.Message, tuple[str, ...]], ids=str)
def test_annotation_that_is_no_list_is_refused(annotation):
    def store(body: annotation): ...

    with pytest.raises(TypeError, match="as a list"):
        jmsish.Worker().listener("in", list_size=10)(store)


def test_outer_middleware_without_takes_lists_is_refused_in_any_order():
    def authenticate(context, call_next): ...

    listeners = jmsish.Listeners()
    listeners.listener("in", list_size=10)(lambda messages: None)
    early, late = jmsish.Worker(), jmsish.Worker()
    early.middleware(authenticate)
    late.include(listeners)
    for register in (
        lambda: early.include(listeners),
        lambda: early.listener("in", list_size=10)(lambda messages: None),
        lambda: late.middleware(authenticate),
    ):
        with pytest.raises(ValueError, match="authenticate.*takes_lists"):
            register()


def test_list_cannot_share_a_consumer_with_typed_listeners():
    worker = jmsish.Worker()
    worker.listener("in", type="order")(lambda message: None)
    with pytest.raises(ValueError, match="has a list_size"):
        worker.listener("in", list_size=10)(lambda messages: None)


@pytest.mark.safety
def test_failed_list_is_not_formed_again_after_a_loss_that_the_broker_has_not_counted(site, app, monkeypatch):
    def examine_uncounted(message, *arguments):
        message._delivery_count = 1  # as Artemis does at times
        return examine(message, *arguments)

    monkeypatch.setattr("jmsish.app.job.examine", examine_uncounted)
    worker, calls = app.Worker(site.relay_url), []

    @site.listen(worker, list_size=3, max_attempts=2)
    def handle(bodies: list[str]):
        calls.append(bodies)
        if "1" in bodies:
            site.cut_and_wait(worker)
            raise KeyError

    send_backlog(site, numbers(3))
    with worker:
        wait_for(lambda: ["2"] in calls or calls.count(numbers(3)) > 1)
    assert calls == [numbers(3), ["0"], ["1"], ["1"], ["2"]]
    assert take_bodies(site.url, "dead") == ["1"]
