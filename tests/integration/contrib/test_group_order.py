"""The relay with order="group"."""

import random
import threading
import time
from contextlib import closing

import pytest

import jmsish
from jmsish.codec import conditions
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected
from jmsish.contrib.relay import group_sender, sender
from tests.support.app import TIMEOUT, take, take_bodies, wait_for
from tests.support.outbox.scripted_broker import ScriptedBroker
from tests.support.relay import Relay
from tests.support.scenarios.outbox.delay_scenarios import HOUR, count_delayed
from tests.support.scenarios.outbox.relay_scenarios import NUMBERS, intercept
from tests.support.scenarios.outbox.server_scenarios import SHORT_TIMEOUT

NO_TRANSACTIONS = {"order": "group", "profile": "rabbitmq"}
TOO_LARGE = AmqpError(conditions.MESSAGE_SIZE_EXCEEDED, "too large")


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(sender, "MISSING_GRACE", 0.05)
    monkeypatch.setattr(group_sender, "_MIN_RETRY_DELAY", 0.005)
    monkeypatch.setattr(group_sender, "_MAX_RETRY_DELAY", 0.02)


def store(project, destination, *bodies):
    """Store rows whose group is the first letter of the body, unless that is a digit."""
    with project.transaction() as send:
        for body in bodies:
            send(destination, body, properties={} if body[0].isdigit() else {"JMSXGroupID": body[0]})


def test_unknown_order_is_refused(project):
    with pytest.raises(ValueError, match="order must be 'all' or 'group', not 'none'"):
        project.relay("vm://unused", order="none")


@pytest.mark.parametrize("seconds", [0, 1e-6, 2e-6])
def test_wait_for_an_outcome_ends_if_its_time_is_up_at_once(seconds):
    """Otherwise the relay would stall while it holds the lease."""
    results = []

    def wait_often():
        senders = (group_sender.GroupSender(settings=None, max_pause=None, source=None) for _ in range(5000))
        results.extend(each._receive_outcome(seconds) for each in senders)

    threading.Thread(target=wait_often, daemon=True).start()
    wait_for(lambda: len(results) == 5000)
    assert not any(results)


@pytest.mark.safety
def test_one_row_of_each_group_is_unconfirmed_at_a_time(project):
    store(project, "orders", "a1", "a2", "b1", "1", "b2", "2", "a3")
    store(project, "audit", "a4")
    with ScriptedBroker(lambda send: None) as broker, project.relay(broker.url, **NO_TRANSACTIONS) as relay:
        for expected in (["1", "2", "a1", "a4", "b1"], ["a2", "b2"], ["a3"]):
            wait_for(lambda: len(broker.unconfirmed) >= len(expected))  # noqa: B023
            assert sorted(send.body for send in broker.unconfirmed) == expected
            broker.confirm()
        wait_for(lambda: project.waiting == 0)
    assert (len(broker.received), relay.health.sent) == (8, 8)


@pytest.mark.safety
@pytest.mark.parametrize("size", [1, 6], ids=["pipelined", "in a transaction"])
def test_group_of_one_destination_does_not_take_the_rows_of_another(project, broker, size):
    rows = {queue: [f"a{number} for {queue}" for number in range(size)] for queue in ("billing", "shipping")}
    for queue, bodies in rows.items():
        store(project, queue, *bodies)
    with project.relay(broker.url, order="group"):
        wait_for(lambda: project.waiting == 0)
    assert {queue: [each.body for each in broker.declare_queue(queue).messages()] for queue in rows} == rows


@pytest.mark.safety
@pytest.mark.parametrize("correlation_id", [None, "rules out the short cut for plain text"])
def test_group_in_the_application_properties_of_a_forwarded_message_counts(project, correlation_id):
    message = jmsish.TextMessage("a1")
    message.jms_correlation_id = correlation_id
    message._properties["JMSXGroupID"] = "a"  # as some other clients send it
    project.send("orders", message)
    store(project, "orders", "a2", "1")
    with ScriptedBroker(lambda send: None) as broker, project.relay(broker.url, **NO_TRANSACTIONS):
        wait_for(lambda: "1" in broker.received)
        assert broker.received == ["a1", "1"]
        broker.on_send = lambda send: ACCEPTED
        broker.confirm()


@pytest.mark.safety
@pytest.mark.parametrize("refusal_rate", [0, 0.1])
def test_random_refusals_lose_repeat_and_reorder_nothing(project, refusal_rate):
    """Without refusals, each batch is read while rows of the one before are unconfirmed."""
    choices = random.Random(1)
    bodies = [f"{choices.choice('abcdefgh')}{number:03}" for number in range(120)]
    store(project, "orders", *bodies)
    with ScriptedBroker(lambda send: Rejected(None) if choices.random() < refusal_rate else ACCEPTED) as broker:
        with project.relay(broker.url, batch_size=25, **NO_TRANSACTIONS):
            wait_for(lambda: project.waiting == 0)
    assert (len(broker.received) > len(bodies)) == bool(refusal_rate)
    assert sorted(broker.accepted, key=lambda body: body[0]) == sorted(bodies)


def test_unconfirmed_destination_is_reported_and_holds_up_only_itself(project):
    store(project, "audit", *NUMBERS[:10])
    store(project, "orders", "a1", "a2")
    with ScriptedBroker(lambda send: None if send.body.isdigit() else ACCEPTED) as broker:
        with project.relay(broker.url, batch_size=4, timeout=0.3, request_timeout=TIMEOUT, **NO_TRANSACTIONS) as relay:
            wait_for(lambda: broker.accepted == ["a1", "a2"])
            wait_for(lambda: "has not confirmed rows for queue://audit" in (relay.health.problem or ""))
            broker.on_send = lambda send: ACCEPTED
            broker.confirm()
            wait_for(lambda: relay.health and project.waiting == 0)
    assert len(broker.received) == 12


@pytest.mark.parametrize("overflow", ["reject", "block"])
@pytest.mark.parametrize("group", [None, "g"])
def test_full_queue_holds_up_only_its_own_rows(project, broker, overflow, group):
    """With one large group, the first attempt is a transaction."""
    bodies = [str(number) for number in range(300)]
    broker.declare_queue("audit", max_messages=20, overflow=overflow)
    project.send("audit", *bodies, properties={"JMSXGroupID": group})
    project.send("orders", "a", "b", properties={"JMSXGroupID": group})
    with project.relay(broker.url, order="group", batch_size=50, timeout=2 * TIMEOUT):
        assert sorted(take_bodies(broker.url, "orders", 2)) == ["a", "b"]
        assert project.waiting > 0
        broker.declare_queue("audit", max_messages=1000, overflow=overflow)
        received = take_bodies(broker.url, "audit", 300)
    assert (received if group else sorted(received, key=int)) == bodies


def test_slow_destination_shares_the_time_with_the_others(project, monkeypatch):
    """It never refuses and is never late, but its rows would fill every batch."""
    monkeypatch.setattr(group_sender, "SLICE_SECONDS", 0.05)
    store(project, "audit", *(f"a{number}" for number in range(300)))
    store(project, "orders", "b")
    pause = threading.Event()
    with ScriptedBroker(lambda send: pause.wait(0.01) or ACCEPTED) as broker:
        with project.relay(broker.url, batch_size=100, **NO_TRANSACTIONS):
            wait_for(lambda: "b" in broker.accepted)
    assert broker.accepted.index("b") < 100


def test_large_groups_go_into_transactions(project, broker, monkeypatch):
    monkeypatch.setattr(group_sender.GroupSender, "_post", None)
    project.send("orders", *NUMBERS, properties={"JMSXGroupID": "g"})
    with project.relay(broker.url, order="group", batch_size=20):
        messages = take(broker.url, "orders", 40)
    assert [(message.body, message.properties["JMSXGroupID"]) for message in messages] == [(n, "g") for n in NUMBERS]


@pytest.mark.safety
@pytest.mark.parametrize("was_full", [False, True])
def test_each_row_is_sent_once_if_only_some_go_into_a_transaction(project, broker, was_full):
    """A small group is left out of the transaction, and so is a large one whose queue was recently full."""
    counts = {"orders": 8, "audit": 2, "bills": 8}

    def send_round():
        with project.transaction() as send:
            for name, count in counts.items():
                for body in NUMBERS[:count]:
                    send(name, body, properties={"JMSXGroupID": "g"})

    broker.declare_queue("bills", max_messages=1 if was_full else 100, overflow="reject")
    if was_full:
        project.send("bills", *NUMBERS[:8], properties={"JMSXGroupID": "g"})
    with project.relay(broker.url, order="group") as relay:
        wait_for(lambda: relay.health.problem or not was_full)
        broker.declare_queue("bills", max_messages=100, overflow="reject")
        for _ in range(2):
            wait_for(lambda: project.waiting == 0)
            send_round()
        wait_for(lambda: project.waiting == 0)
    for name, count in counts.items():
        rounds = 3 if was_full and name == "bills" else 2
        assert [message.body for message in broker.queue(name).messages()] == NUMBERS[:count] * rounds


@pytest.mark.safety
def test_connection_lost_during_a_transaction_leaves_no_rows_in_hand(project, broker, monkeypatch):
    cuts = [True]

    def cut_once(producer):
        if cuts and cuts.pop():
            proxy.cut()
            wait_for(lambda: producer.is_closed)

    monkeypatch.setattr(group_sender, "_require_credit", cut_once)
    project.send("orders", *NUMBERS[:8], properties={"JMSXGroupID": "g"})
    with closing(Relay(("127.0.0.1", broker.listen().port))) as proxy, project.relay(proxy.url, order="group"):
        wait_for(lambda: project.waiting == 0)
    assert take_bodies(broker.url, "orders", 8) == NUMBERS[:8]


def test_more_destinations_than_producers(project, broker, monkeypatch):
    monkeypatch.setattr(group_sender, "MAX_CACHED_PRODUCERS", 4)
    with project.transaction() as send:
        for number in range(30):
            send(f"q{number % 10}", "a")
    with project.relay(broker.url, order="group"):
        wait_for(lambda: project.waiting == 0)
    assert [broker.queue(f"q{number}").depth for number in range(10)] == [3] * 10


@pytest.mark.safety
def test_unconfirmed_row_is_not_repeated_however_many_destinations_follow(project, monkeypatch):
    monkeypatch.setattr(group_sender, "MAX_CACHED_PRODUCERS", 4)
    store(project, "audit", "late")
    with ScriptedBroker(lambda send: None if send.body == "late" else ACCEPTED) as broker:
        with project.relay(broker.url, **NO_TRANSACTIONS):
            wait_for(lambda: broker.unconfirmed)
            for number in NUMBERS[:6]:
                store(project, f"q{number}", number)
                wait_for(lambda: project.waiting == 1)
            broker.confirm()
            wait_for(lambda: project.waiting == 0)
    assert broker.received == ["late", *NUMBERS[:6]]


@pytest.mark.safety
@pytest.mark.parametrize("answer", [Rejected(None), None], ids=["refused", "unconfirmed"])
def test_group_keeps_its_order_after_a_row_is_set_aside(project, answer):
    """The relay then retries many rows in one go, because it expects to set those aside too."""
    answers = [answer]

    def on_send(send):
        if send.body == "a0":
            return Rejected(TOO_LARGE)
        return answers.pop() if answers and send.body == "a1" else ACCEPTED

    store(project, "orders", "a0", "a1", "a2", "a3")
    with ScriptedBroker(on_send) as broker, project.relay(broker.url, **NO_TRANSACTIONS):
        wait_for(lambda: not answers)
        store(project, "audit", "1")  # it is sent only after the retries have ended
        wait_for(lambda: "1" in broker.accepted)
        broker.confirm()
        wait_for(lambda: project.waiting == 0)
    assert [body for body in broker.accepted if body != "1"] == ["a1", "a2", "a3"]
    assert len(project.errors) == 1


@pytest.mark.safety
def test_unconfirmed_row_is_not_repeated_when_a_row_of_another_destination_falls_due(project, monkeypatch):
    real, hours = time.time, 0
    monkeypatch.setattr(time, "time", lambda: real() + hours * HOUR)
    project.send("audit", "late", delivery_delay=HOUR)
    project.send("orders", "due later", delivery_delay=2 * HOUR)
    with ScriptedBroker(lambda send: None) as broker, project.relay(broker.url, **NO_TRANSACTIONS):
        wait_for(lambda: count_delayed(project) == 2)
        hours = 1
        wait_for(lambda: broker.unconfirmed)
        hours = 2
        wait_for(lambda: broker.unconfirmed[1:])
        broker.on_send = lambda send: ACCEPTED
        broker.confirm()
        wait_for(lambda: not project.stored_rows())
    assert broker.received == ["late", "due later"]


def test_unsendable_rows_are_set_aside(project):
    store(project, "missing", "a1", "a2", "1")
    store(project, "orders", "a3", "a" * 5000, "a4")
    store(project, "small", "b" * 1500, "b1")
    queues = {"orders": {}, "small": {"max_bytes": 1000}}
    config = {"policy": {"auto_create": False, "max_message_size": 2000}, "queues": queues}
    with jmsish.EmbeddedBroker(config=config) as broker:
        with project.relay(broker.url, order="group", max_pause=0.05) as relay:
            wait_for(lambda: project.waiting == 0 and relay.health)
        assert (take_bodies(broker.url, "orders", 2), take_bodies(broker.url, "small")) == (["a3", "a4"], ["b1"])
    kinds = [error.partition(":")[0] for error in project.errors]
    assert kinds == ["InvalidDestinationError"] * 3 + ["SendRejectedError"] * 2


@pytest.mark.parametrize(
    "end",
    [
        lambda link: link.detach(error=TOO_LARGE),
        lambda link: link.session.end(TOO_LARGE),
        lambda link: link.session.engine.close(TOO_LARGE),
    ],
    ids=["link", "session", "connection"],
)
def test_error_that_fails_every_send_sets_aside_only_the_row_that_causes_it(project, end):
    store(project, "orders", "1", "bad", "2")
    store(project, "audit", "3")
    with ScriptedBroker(lambda send: end(send.link) if send.body == "bad" else ACCEPTED) as broker:
        with project.relay(broker.url, **NO_TRANSACTIONS):
            wait_for(lambda: project.waiting == 0)
    assert set(broker.accepted) == {"1", "2", "3"}
    assert len(project.errors) == 1


@pytest.mark.parametrize("refusal", ["at the attach", "of each send"])
def test_rows_of_a_missing_destination_are_set_aside_in_batches(project, refusal):
    store(project, "missing", *NUMBERS)
    reads, not_found = [], Rejected(AmqpError(conditions.NOT_FOUND, "no such queue"))
    strict = {"policy": {"auto_create": False}}
    with (
        jmsish.EmbeddedBroker(config=strict)
        if refusal == "at the attach"
        else ScriptedBroker(lambda _: not_found) as broker
    ):
        relay = project.relay(broker.url, **NO_TRANSACTIONS if refusal == "of each send" else {"order": "group"})
        with intercept(relay, "read_rows", lambda read, *arguments: reads.append(project.waiting) or read(*arguments)):
            wait_for(lambda: project.waiting == 0)
    assert len(set(reads)) < len(NUMBERS) / 2


@pytest.mark.safety
def test_retry_is_not_blamed_if_another_row_ends_the_connection(project):
    """The retry of "1" is still unconfirmed when "bad" makes the broker close the connection."""
    answers = [None, Rejected(None)]

    def answer(send):
        if send.body == "bad":
            return send.link.session.engine.close(TOO_LARGE)
        return answers.pop() if answers else ACCEPTED

    store(project, "orders", "1")
    with ScriptedBroker(answer) as broker, project.relay(broker.url, **NO_TRANSACTIONS):
        wait_for(lambda: not answers)
        store(project, "audit", "bad")
        wait_for(lambda: project.waiting == 0)
    assert broker.accepted == ["1"]
    assert project.sql("SELECT destination FROM jmsish_outbox") == ["queue://audit"]


def test_neither_of_two_unconfirmed_rows_is_blamed_for_the_end_of_the_connection(project):
    closes = [TOO_LARGE] * 2  # for the first sends, and for their retries

    def close_at_the_second_row(send):
        engine = send.link.session.engine
        if not closes:
            return ACCEPTED
        if any(each.link.session.engine is engine for each in broker.unconfirmed):
            engine.close(closes.pop())
        return None

    store(project, "orders", "1")
    store(project, "audit", "2")
    with ScriptedBroker(close_at_the_second_row) as broker:
        with project.relay(broker.url, **SHORT_TIMEOUT | {"timeout": 0.2}, **NO_TRANSACTIONS):
            wait_for(lambda: project.waiting == 0)
    assert project.errors == []


@pytest.mark.safety
def test_damaged_row_does_not_stop_a_destination_that_is_being_retried(project):
    store(project, "orders", "a0", "a1")
    with ScriptedBroker(lambda send: Rejected(None) if send.body == "a0" else ACCEPTED) as broker:
        with project.relay(broker.url, **NO_TRANSACTIONS):
            wait_for(lambda: broker.received)
            damage = "UPDATE jmsish_outbox SET message = :junk WHERE id = (SELECT min(id) FROM jmsish_outbox)"
            project.sql(damage, junk=b"\x00junk")
            wait_for(lambda: project.waiting == 0)
    assert (broker.accepted, len(project.errors)) == (["a1"], 1)


def test_problem_ends_when_an_operator_deletes_the_blocked_rows(project, broker):
    broker.declare_queue("audit", max_messages=1)
    store(project, "audit", "1", "2")
    with project.relay(broker.url, order="group") as relay:
        wait_for(lambda: relay.health.problem)
        project.sql("DELETE FROM jmsish_outbox")
        wait_for(lambda: relay.health)


@pytest.mark.safety
def test_stop_waits_for_the_unconfirmed_rows(project):
    store(project, "orders", "1", "2")
    with ScriptedBroker(lambda send: None) as broker:
        with project.relay(broker.url, timeout=2 * TIMEOUT, **NO_TRANSACTIONS) as relay:
            wait_for(lambda: len(broker.unconfirmed) == 2)
            threading.Thread(target=lambda: (wait_for(lambda: not relay.health), broker.confirm())).start()
    assert project.waiting == 0
