"""Each kind of fault, at each place of a batch, for each way to commit. Only the guilty message pays for it."""

import itertools
import threading

import pytest

import jmsish
from tests.generated.accounting.backlog import ENDS_CONNECTION, MAX_MESSAGE_SIZE, SETUPS, SMALL_QUEUE, Backlog
from tests.support.app import TIMEOUT, blocking_api, run_until, take, wait_for
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.shared_commit_scenarios import begin_stop

pytestmark = pytest.mark.safety

PLACES = ["a", "b", "d", "bc"]
"""The guilty messages: the first of the batch, one in the middle, the last, and two neighbours."""
ORDERED = [name for name, setup in SETUPS.items() if setup.is_serial or setup.has_groups]
"""Elsewhere, another unit may handle a redelivery while the call on the lost delivery is still running."""


def fail(context):
    raise KeyError


def give_up(context):
    raise jmsish.DeadLetter


def pause(context):
    raise jmsish.DependencyDown


def send_to_missing_queue(context):
    context.send("missing", "refused at the attach")


def send_unroutable(context):
    context.send("unbound", "refused by the broker")


def send_without_binding(context):
    context.send("/exchanges/amq.direct/unbound", "released by RabbitMQ")


def send_unroutable_and_too_large(context):
    send_unroutable(context)
    context.send("small", "refused by the client".ljust(MAX_MESSAGE_SIZE))


def send_too_many(context):
    for _ in range(4 * SMALL_QUEUE):
        context.send("small", "refused at the commit")


HANDLER_FAULTS = {fail: 2, give_up: 1, pause: 0}
SEND_FAULTS = {
    send_to_missing_queue: 2,
    send_unroutable: 2,
    send_without_binding: 2,
    send_unroutable_and_too_large: 2,
    send_too_many: 0,
}
"""The attempts that each fault uses, of two. A pause uses none, and ends at once in a dead letter."""


def only_for(guilty, fault):
    return lambda body, context: fault(context) if body in guilty else None


def can_happen(fault, setup):
    if fault is send_too_many:
        return setup.is_transacted
    if fault is send_without_binding:
        return setup.emulation == "rabbitmq"
    return fault not in SEND_FAULTS or setup.emulation is None


def combine(faults, places, setups=SETUPS):
    """Return each possible combination. The threaded API is generated from the other, so the two take turns."""
    cases = [each for each in itertools.product(setups, faults, places) if can_happen(each[1], SETUPS[each[0]])]
    return [
        pytest.param(api, SETUPS[name], fault, place, id=f"{name}-{fault.__name__}-{place}")
        for api, (name, fault, place) in zip(itertools.cycle(["sync", "sync", "aio"]), cases)
    ]


@pytest.fixture
def backlog(api, setup, monkeypatch):
    with blocking_api(api) as app, Backlog(app, setup, monkeypatch) as backlog:
        yield backlog


@pytest.mark.parametrize(
    ("api", "setup", "fault", "guilty"),
    combine(HANDLER_FAULTS, ["bd"]) + combine(SEND_FAULTS, PLACES),
)
def test_only_the_guilty_message_is_dead_lettered(backlog, setup, fault, guilty):
    if fault in SEND_FAULTS:
        backlog.fill_first_shared_commit()
    backlog.listen(only_for(guilty, fault), max_attempts=2, max_pause=0)
    with backlog.worker as worker:
        backlog.wait_until_empty()

    innocent = [body for body in setup.bodies if body not in guilty]
    attempts = (HANDLER_FAULTS | SEND_FAULTS)[fault]
    assert sorted(backlog.read("dead")) == list(guilty)
    assert worker.health.failures == attempts * len(guilty)
    assert sorted(backlog.observed) == [(body, body in innocent) for body in sorted(setup.bodies)]
    # Without a transaction, nothing takes back the sends that the broker has accepted.
    keeps_sends = fault in SEND_FAULTS and not setup.is_transacted
    backlog.check_output("before", setup.bodies if keeps_sends else innocent)
    if not keeps_sends:
        backlog.check_output("after", innocent)
    is_taken_back = fault is send_too_many and not setup.keeps_messages_of_refused_commit
    for body in innocent:
        assert set(backlog.list_attempts(body)) == {1}
        assert len(backlog.list_attempts(body)) == 1 or is_taken_back


@pytest.mark.parametrize(("api", "setup", "fault", "guilty"), combine([fail], ["b", "ad"]))
def test_retry_keeps_its_place_and_replaces_the_first_attempts_output(backlog, setup, fault, guilty):
    def act(body, context):
        if body in guilty and context.attempt == 1:
            fault(context)

    backlog.listen(act, max_attempts=2)
    with backlog.worker:
        backlog.wait_until_empty()

    backlog.check_output("before", setup.bodies)
    backlog.check_output("after", setup.bodies)
    assert sorted(backlog.calls) == sorted([*((body, 1) for body in setup.bodies), *((body, 2) for body in guilty)])


def reply_too_late(context):
    context.send(context.message.jms_reply_to, "dropped, because the requester has gone")


@pytest.mark.parametrize(("api", "setup", "fault", "place"), combine([reply_too_late], ["bd"]))
def test_dropped_reply_costs_no_other_send(api, setup, fault, place, monkeypatch):
    with blocking_api(api) as app, Backlog(app, setup._replace(bodies=""), monkeypatch) as backlog:
        with jmsish.connect(backlog.broker.url) as connection:
            session = connection.create_session()
            producer, replies = session.create_producer("in"), session.create_temporary_queue()
            for body in setup.bodies:
                producer.send(body, reply_to=replies, properties={"JMSXGroupID": setup.group_of(body)})
        backlog.listen(only_for(place, fault), max_attempts=1)
        with backlog.worker:
            backlog.wait_until_empty()
        for queue in ("before", "after"):
            backlog.check_output(queue, setup.bodies)


@pytest.mark.parametrize("fault", [give_up, send_too_many])
@pytest.mark.parametrize("name", ["batch", "shared commit", "rabbitmq"])
def test_message_stays_while_its_dead_letter_exchange_has_no_subscriber(name, fault, monkeypatch):
    with Backlog(jmsish, setup := SETUPS[name], monkeypatch) as backlog:
        exchange = backlog.broker.declare_exchange("letters", type="fanout")
        target = "/exchanges/letters/key" if setup.emulation else "topic://letters"
        backlog.listen(only_for("b", fault), max_pause=0, max_backoff=0, dead_letter=target)
        with backlog.worker as worker:
            wait_for(lambda: "letters" in (worker.health.problem or "") or worker.health.dead_lettered)
            exchange.bind("dead")
            backlog.wait_until_empty()
        assert backlog.read("dead") == ["b"]
        assert {*backlog.read("after"), "b"} == set(setup.bodies)


def send_to_small_queue(context):
    context.send("small", context.message.body)


@pytest.mark.parametrize("overflow", ["reject", "block"])
@pytest.mark.parametrize("name", [name for name, setup in SETUPS.items() if setup.emulation is None])
def test_full_queue_only_delays_its_messages(name, overflow, monkeypatch):
    with Backlog(jmsish, setup := SETUPS[name], monkeypatch, send_timeout=0.02) as backlog:
        backlog.broker.declare_queue("small", max_messages=2, overflow=overflow)
        backlog.send("small", "1", "2")
        backlog.listen(only_for("bd", send_to_small_queue), max_attempts=1)
        with backlog.worker as worker:
            wait_for(lambda: worker.health.paused or worker.health.dead_lettered)
            backlog.broker.declare_queue("small", max_messages=100)
            backlog.wait_until_empty()
        assert backlog.read("dead") == []
        assert sorted(backlog.read("small")) == [*"12bd"]
        backlog.check_output("before", setup.bodies)
        assert sorted(backlog.read("after")) == sorted(body for body, _ in backlog.calls) == sorted(setup.bodies)


def test_group_waits_for_the_observers_of_its_previous_message(monkeypatch):
    seen = []
    with Backlog(jmsish, SETUPS["shared commit with groups"], monkeypatch) as backlog:
        backlog.listen(lambda body, context: None)

        @backlog.worker.observer
        def outlast_the_other_group(context, error):
            if context.message.body == "a":
                wait_for(lambda: "d" in backlog.read("after"))
                seen.extend(backlog.list_attempts("c"))

        with backlog.worker:
            backlog.wait_until_empty()
    assert seen == []


def cut_now(backlog):
    backlog.cut()


def lose_commit(backlog):
    backlog.cut(at="before_commit")


def lose_answer_to_commit(backlog):
    backlog.cut(at="after_commit")


@pytest.mark.parametrize(
    ("api", "setup", "incident", "place"), combine([cut_now, lose_commit, lose_answer_to_commit], "ac")
)
def test_lost_connection_costs_no_message_and_no_attempt(backlog, setup, incident, place):
    pending = {place: incident}

    def act(body, context):
        if body in pending:
            pending.pop(body)(backlog)

    backlog.listen(act, max_attempts=1, max_pause=0)
    with backlog.worker as worker:
        backlog.wait_until_empty()

    assert backlog.read("dead") == []
    assert worker.health.failures == 0
    assert {attempt for _, attempt in backlog.calls} == {1}
    for queue in ("before", "after"):
        backlog.check_output(queue, setup.bodies, may_repeat=not setup.is_transacted)


@pytest.mark.parametrize(("api", "setup", "incident", "guilty"), combine([cut_now, lose_commit], "c", ORDERED))
def test_lost_connection_neither_adds_nor_forgets_an_attempt(backlog, setup, incident, guilty):
    """The connection is lost in the last attempt but one, or with the next commit, which may be the dead letter's."""
    pending = [incident]

    def act(body, context):
        if body in guilty:
            if context.attempt == 2 and pending:
                pending.pop()(backlog)
            fail(context)

    backlog.listen(act, max_attempts=3, max_pause=0)
    with backlog.worker:
        backlog.wait_until_empty()

    assert backlog.list_attempts(guilty) == [1, 2, 3]
    backlog.check_output("dead", guilty, may_repeat=not setup.is_transacted)
    backlog.check_output("after", setup.bodies.replace(guilty, ""), may_repeat=not setup.is_transacted)


def succeed(context):
    pass


@pytest.mark.parametrize(("api", "setup", "fault", "place"), combine([succeed, fail], "ac"))
def test_restart_repeats_no_output_and_keeps_the_order(backlog, setup, fault, place):
    pending = [place]

    def act(body, context):
        if body in pending:
            begin_stop(backlog.worker)
            pending.clear()
            fault(context)

    backlog.listen(act, max_attempts=2)
    with backlog.worker:
        wait_for(lambda: not pending)
    assert sorted(backlog.read("in") + backlog.read("after")) == sorted(setup.bodies)
    with backlog.worker:
        backlog.wait_until_empty()

    for queue in ("before", "after"):
        backlog.check_output(queue, setup.bodies)
    assert all(backlog.list_attempts(body) == [1] for body in setup.bodies if body != place)


@pytest.mark.parametrize(("crashes", "prefetch"), [(1, 0), (1, None), (2, None)])
@pytest.mark.parametrize("was_alone", [False, True])
def test_returned_messages_of_a_group_go_back_to_a_quorum_queue_together(was_alone, crashes, prefetch, monkeypatch):
    """The real queue, unlike its emulation, would put the first message behind those that were returned earlier."""
    with Backlog(jmsish, SETUPS["rabbitmq"]._replace(options={}, bodies="a"), monkeypatch, has_wire=True) as backlog:
        backlog.listen(only_for("a", pause), backoff=3600, max_deliveries=12, prefetch=prefetch)
        if was_alone:
            earlier = jmsish.Worker(backlog.broker.url)
            earlier.listener("in", backoff=3600)(lambda message: pause(None))
            run_until(earlier, paused=1)
        backlog.send("in", "c", "e")
        with Site(backlog.broker.listen().url, "in", "after", "dead") as site:
            site.fail_deliveries(crashes, count=3)
        run_until(backlog.worker, paused=1)
        assert [transfer.payload[-1:] for _, transfer in backlog.wire.deliveries] == [b"a", b"c", b"e"]


def test_stop_commits_the_handled_messages_that_wait_briefly_for_room(monkeypatch):
    with Backlog(jmsish, SETUPS["shared commit"], monkeypatch) as backlog:
        backlog.broker.declare_queue("small", max_messages=1, overflow="block")
        backlog.send("small", "1")
        backlog.listen(only_for("b", send_to_small_queue))
        with backlog.worker as worker:
            wait_for(lambda: worker.health.processed == 4 and backlog.list_attempts("b"))
            begin_stop(worker)
            take(backlog.broker.listen().url, "dead", 0)  # some round trips, during which the stop can get ahead
            backlog.broker.queue("small").purge()
        assert backlog.read("small") == ["b"]


class Exit(BaseException):
    """Like `SystemExit`, which would also end the test's event loop."""


def leave(context):
    raise Exit


@pytest.mark.parametrize(
    ("api", "setup", "fault", "guilty"), combine([leave], "ac", ["single", "batch", "acknowledged batch"])
)
def test_exit_counts_only_against_its_own_message(backlog, setup, fault, guilty):
    backlog.listen(only_for(guilty, fault))
    with pytest.raises(Exit), backlog.worker as worker:
        wait_for(lambda: not worker.health.alive)

    left = take(backlog.broker.url, "in", backlog.broker.queue("in").depth)
    assert {*(message.body for message in left), *backlog.read("after")} == set(setup.bodies)
    assert [message.body for message in left if message.delivery_count > 1] == [guilty]


@pytest.mark.parametrize(
    ("name", "fault", "step"),
    [
        ("batch", send_unroutable, 2),
        ("confirmed batch", send_too_many, 11),
        ("shared commit", send_unroutable, 2),
        ("acknowledged batch", send_unroutable, 3),
    ],
)
def test_connection_that_is_lost_in_any_wait_for_the_broker_blames_no_other_message(name, fault, step):
    """The connection ends at one request after another, while the worker looks for the guilty message of a batch."""
    setup = SETUPS[name]._replace(bodies=SETUPS[name].bodies[:-2])
    for requests in itertools.count(1, step):
        with pytest.MonkeyPatch.context() as monkeypatch, Backlog(jmsish, setup, monkeypatch, has_wire=True) as backlog:
            print("the connection ends at request", requests)
            backlog.listen(only_for("b", fault), max_attempts=1, max_pause=0)
            backlog.wire.requests_left = requests
            with backlog.worker:
                backlog.wait_until_empty()
            backlog.check_output("dead", "b", may_repeat=not setup.is_transacted)
            sent = setup.bodies.replace("b", "") if setup.is_transacted else setup.bodies
            backlog.check_output("before", sent, may_repeat=not setup.is_transacted)
            if backlog.wire.requests_left:
                break


@pytest.mark.parametrize("guilty", "abd")
def test_send_that_ends_the_connection_counts_against_its_own_message(guilty, monkeypatch):
    def act(body, context):
        context.send("before", ENDS_CONNECTION.ljust(90_000) if body == guilty else "large".ljust(70_000))

    with Backlog(jmsish, SETUPS["classic batch"], monkeypatch, has_wire=True) as backlog:
        backlog.listen(act, max_attempts=2)
        with backlog.worker:
            backlog.wait_until_empty()
        assert backlog.read("dead") == [guilty]
        assert [call for call in backlog.calls if call[1] > 1] == [(guilty, 2)]
        assert sorted(backlog.read("after")) == [body for body in "abcde" if body != guilty]


@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("place", "ab")
def test_batch_that_starts_over_on_its_consumer_discards_its_sends(api, place, monkeypatch):
    """A topic's listener keeps its consumer and its session if the broker takes a message back."""
    has_backlog, has_noticed = threading.Event(), threading.Event()

    def act(body, context):
        has_backlog.wait(TIMEOUT)
        if body == place and not has_noticed.is_set():
            backlog.wire.take_back_first_delivery()
            backlog.send("signal", "arrives after that")
            has_noticed.wait(TIMEOUT)

    setup = SETUPS["batch"]._replace(bodies="")
    with blocking_api(api) as app, Backlog(app, setup, monkeypatch, has_wire=True) as backlog:
        backlog.broker.declare_queue("signal")
        backlog.broker.declare_exchange("news", type="fanout")
        backlog.listen(act, "topic://news", max_attempts=1)
        backlog.worker.listener("signal")(lambda message: has_noticed.set())
        with backlog.worker as worker:
            backlog.send("topic://news", *"abcde")
            has_backlog.set()
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 6)
        backlog.check_output("after", "abcde")
