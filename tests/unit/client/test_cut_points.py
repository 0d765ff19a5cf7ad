"""Run each conversation once per frame and direction, cutting the connection before that frame.

Wherever the cut falls, the broker's queues must agree with the outcomes that the application saw:

* A confirmed send is enqueued once, a failed send never, and a send with unknown outcome at most once.
* Acknowledged or committed messages are not redelivered. All others are, in order.
* Transactions are atomic, even when in doubt.
* No call hangs, and all sessions and links are restored.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from jmsish.broker.emulation.broker import create_broker
from jmsish.client.commit import commit, rollback
from jmsish.client.consumer import ClientConsumer
from jmsish.client.dispatch import next_for_listener
from jmsish.client.errors import error_for_outcome
from jmsish.client.operations import StepFuture
from jmsish.client.producer import ClientProducer
from jmsish.client.receive import receive
from jmsish.client.send_tracker import Completion
from jmsish.client.session import ClientSession
from jmsish.client.subscriptions import Subscription
from jmsish.destination import Topic
from jmsish.errors import (
    ConnectionLostError,
    InvalidDestinationError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsish.modes import AcknowledgeMode
from tests.support.client.cutting import CuttingRig, bodies, every_cut, remaining_messages
from tests.support.client.rig import Rig, decode, encode

SENT, UNKNOWN, NOT_SENT = "sent", "unknown", "not sent"


class History:
    """The outcomes that the application saw in one run."""

    def __init__(self, rig: CuttingRig) -> None:
        self.rig = rig
        self.sends: dict[str, str] = {}
        self.done: list[str] = []
        """Messages received and acknowledged."""
        self.in_doubt: list[str] = []
        """Messages received in a transaction that is in doubt."""

    def record(self, text: str, error: BaseException | None) -> None:
        if error is None:
            self.sends[text] = SENT
        else:
            assert isinstance(error, ConnectionLostError), error
            self.sends[text] = UNKNOWN if error.outcome_unknown else NOT_SENT

    def send(self, producer: ClientProducer, text: str) -> None:
        """Send as the public APIs do, trying the non-blocking path first, and record the outcome."""
        future: Any = StepFuture()
        if not producer.post(encode(text), future):
            self.rig.run(producer.send(encode(text), future))
        outcome = self.rig.wait(future)
        self.record(text, outcome if isinstance(outcome, BaseException) else error_for_outcome(outcome))

    def receive(self, consumer: ClientConsumer, sequence: str) -> list[str]:
        """Receive until each of these bodies has arrived at least once."""
        expected = sequence.split()
        received: list[str] = []
        while not set(expected) <= {text.partition("*")[0] for text in received}:
            delivery = self.rig.run(receive(consumer, None))
            assert delivery is not None, f"expected {expected}, received {received}"
            received.append(decode(delivery))
        return received


def check_sends(history: History, queued: list[str], taken: list[str], allow_duplicates: bool = False) -> None:
    """Check that the queued and consumed messages match the outcomes of the sends."""
    counts = Counter(bodies(queued)) + Counter(taken)
    for text, outcome in history.sends.items():
        if outcome == SENT:
            assert counts[text] == 1 or (allow_duplicates and counts[text] == 2), (text, outcome, counts)
        elif outcome == NOT_SENT:
            assert counts[text] == 0, (text, outcome, counts)
        else:
            assert counts[text] <= 1, (text, outcome, counts)
    order = list(dict.fromkeys(bodies(queued)))
    assert order == [text for text in history.sends if text in order], "out of order"


def run_conversation(conversation: Callable[[CuttingRig], History], cut: Any, **options: Any) -> History:
    rig = CuttingRig(cut, **options)
    history = conversation(rig)
    assert rig.core.failure is None and not rig.core.offline
    assert (rig.cuts == 1) is (cut is not None), "wrong number of cuts"
    return history


# Conversations


def sending(rig: CuttingRig) -> History:
    history = History(rig)
    producer = rig.producer(rig.session())
    for number in range(4):
        history.send(producer, f"m{number}")
    rig.pump()
    return history


def sending_async(rig: CuttingRig) -> History:
    """Each completion is called once, in send order."""
    history = History(rig)
    session = rig.session()
    producer = rig.producer(session)
    completions: list[Any] = []
    for number in range(5):
        done = Completion(lambda message, error: completions.append((message, error)), f"m{number}", session)  # type: ignore[arg-type]
        if not producer.post(encode(f"m{number}"), done):
            rig.run(producer.send(encode(f"m{number}"), done))
        if number == 2:
            rig.pump()
    rig.pump()
    rig.run(producer.close())
    rig.pump()
    assert [message for message, _ in completions] == [f"m{number}" for number in range(5)]
    for message, error in completions:
        history.record(message, error)
    return history


def fill_queue(rig: CuttingRig, *texts: str, queue: str = "q") -> None:
    """Send messages over a separate connection."""
    other = Rig()
    other.broker = rig.broker
    other.send(*texts, queue=queue)


def receiving_auto(rig: CuttingRig) -> History:
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2", "m3")
    consumer = rig.consumer(rig.session())
    received = history.receive(consumer, "m0 m1 m2 m3")
    rig.pump()
    # Redeliveries of messages whose acknowledgement was lost.
    while (delivery := rig.run(receive(consumer, None, wait=False))) is not None:
        received.append(decode(delivery))
        assert rig.cuts == 1 and "*" in received[-1]
    assert list(dict.fromkeys(bodies(received))) == ["m0", "m1", "m2", "m3"]
    history.done = bodies(received)
    return history


def receiving_client(rig: CuttingRig) -> History:
    """Acknowledging a delivery from the old connection settles nothing on the new one."""
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2", "m3")
    session = rig.session(AcknowledgeMode.CLIENT)
    consumer = rig.consumer(session, prefetch=3)
    received: list[str] = []
    while len(set(history.done)) < 4:
        tracker = session.deliveries
        delivery = rig.run(receive(consumer, None))
        assert delivery is not None
        received.append(decode(delivery))
        same_connection = session.deliveries is tracker and delivery.link.session is session.engine_session
        rig.pump()
        before = len(session.deliveries.delivered)
        tracker.acknowledge(None)
        if session.deliveries is not tracker:
            assert len(session.deliveries.delivered) == before
        rig.pump()
        if same_connection and session.deliveries is tracker:
            history.done.append(bodies(received)[-1])
    assert list(dict.fromkeys(bodies(received))) == ["m0", "m1", "m2", "m3"]
    return history


def consume_and_produce(rig: CuttingRig) -> History:
    """Move messages from q to p, one per transaction. Retry after a rollback, but not when in doubt."""
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2")
    session = rig.session(AcknowledgeMode.TRANSACTED)
    consumer, producer = rig.consumer(session, "q"), rig.producer(session, "p")
    rolled_back = 0
    while len({*history.done, *history.in_doubt}) < 3:
        delivery = rig.run(receive(consumer, None))
        assert delivery is not None
        text = decode(delivery).partition("*")[0]
        if text in history.in_doubt:  # Redelivered, so the commit did not take effect.
            history.in_doubt.remove(text)
        if not producer.post(encode(text), None):
            rig.run(producer.send(encode(text), None))
        error = rig.outcome(commit(session))
        if error is None:
            history.done.append(text)
        elif isinstance(error, TransactionInDoubtError):
            assert (error.sent, error.received) == (1, 1) and error.transaction_id
            history.in_doubt.append(text)
        else:
            assert isinstance(error, TransactionRolledBackError), error
            rolled_back += 1
            assert rolled_back == 1
    rig.pump()
    return history


def rolling_back(rig: CuttingRig) -> History:
    """An interrupted rollback raises nothing and loses nothing."""
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2")
    session = rig.session(AcknowledgeMode.TRANSACTED)
    consumer = rig.consumer(session)
    assert bodies(history.receive(consumer, "m0 m1"))[0] == "m0"
    assert rig.outcome(rollback(session)) is None
    assert rig.outcome(rollback(session)) is None
    received = bodies(history.receive(consumer, "m0 m1 m2"))
    assert list(dict.fromkeys(received)) == ["m0", "m1", "m2"]
    assert rig.outcome(rollback(session)) is None
    return history


def recovering(rig: CuttingRig) -> History:
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2")
    session = rig.session(AcknowledgeMode.CLIENT)
    consumer = rig.consumer(session)
    history.receive(consumer, "m0 m1")
    assert rig.outcome(session.recover()) is None
    received = bodies(history.receive(consumer, "m0 m1 m2"))
    assert list(dict.fromkeys(received)) == ["m0", "m1", "m2"]
    return history


def listening(rig: CuttingRig) -> History:
    """Every message reaches the listener and is acknowledged when it returns."""
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2", "m3")
    session = rig.session()
    consumer = rig.consumer(session)
    consumer.set_listening(True)
    received: list[str] = []
    for _ in range(20):
        rig.pump()
        while (ready := next_for_listener(session)) is not None:
            received.append(decode(ready[1]))
            rig.pump()
            session.deliveries.listener_returned()
            rig.pump()
        if len(set(bodies(received))) == 4:
            break
    assert list(dict.fromkeys(bodies(received))) == ["m0", "m1", "m2", "m3"]
    rig.pump()
    history.done = bodies(received)
    return history


def subscribed(rig: CuttingRig) -> History:
    """Shared and unshared durable subscriptions retain messages during the outage."""
    history = History(rig)
    rig.core.client_id = "ann"
    session = rig.session()
    durable = Subscription("dur", durable=True, shared=False)
    consumers = [
        rig.consumer(session, Topic("t"), subscription=durable),
        rig.consumer(session, Topic("t"), subscription=Subscription("sha", durable=True, shared=True)),
    ]
    publish(rig, "m0", "m1")
    for consumer in consumers:
        assert list(dict.fromkeys(bodies(history.receive(consumer, "m0 m1")))) == ["m0", "m1"]
    for consumer in consumers:
        rig.run(consumer.close())
    rig.pump()
    error = rig.outcome(rig.core.subscriptions.unsubscribe("dur"))
    assert error is None
    assert isinstance(rig.outcome(rig.core.subscriptions.unsubscribe("dur")), InvalidDestinationError)
    return history


def publish(rig: CuttingRig, *texts: str) -> None:
    other = Rig()
    other.broker = rig.broker
    core = other.connect()
    producer = ClientProducer(other.session(core, AcknowledgeMode.AUTO), Topic("t"))
    other.run(producer.attach())
    for text in texts:
        other.run(producer.send(encode(text), None))
    other.run(core.close())


def request_and_reply(rig: CuttingRig) -> History:
    """A temporary queue is recreated under a new name, and its consumer and producer follow it."""
    history = History(rig)
    first = rig.run(rig.core.temporary.create(topic=False))
    session = rig.session()
    consumer, producer = rig.consumer(session, first), rig.producer(session, first)
    for number in range(3):
        history.send(producer, f"m{number}")
        if history.sends[f"m{number}"] == SENT and rig.core.temporary.current(first) == consumer.destination:
            delivery = rig.run(receive(consumer, rig.core.now + 1))
            if delivery is None:  # The message was lost with the old queue.
                assert rig.cuts == 1
    assert producer.destination == consumer.destination == rig.core.temporary.current(first)
    for number in range(3):
        history.send(producer, f"last{number}")
        delivery = rig.run(receive(consumer, rig.core.now + 1))
        if delivery is not None:
            break
        assert rig.cuts == 1
    assert delivery is not None
    rig.run(consumer.close())
    rig.run(rig.core.temporary.delete(first))
    assert not rig.core.temporary.nodes
    return history


def browsing(rig: CuttingRig) -> History:
    """A browser resumes where it stopped and returns each message once."""
    history = History(rig)
    fill_queue(rig, "m0", "m1", "m2", "m3")
    browser = rig.consumer(rig.session(), browsing=True, prefetch=2)
    browsed = []
    while (delivery := rig.run(browser.browse())) is not None:
        browsed.append(decode(delivery).partition("*")[0])
    assert browsed == ["m0", "m1", "m2", "m3"]
    rig.run(browser.close())
    return history


def open_and_close(rig: CuttingRig) -> History:
    """Sessions, producers and consumers open and close without errors."""
    history = History(rig)
    fill_queue(rig, "m0")
    for mode in (AcknowledgeMode.AUTO, AcknowledgeMode.TRANSACTED):
        session = rig.session(mode)
        consumer, producer = rig.consumer(session), rig.producer(session)
        anonymous = rig.producer(session, None)
        rig.run(receive(consumer, None, wait=False))
        rig.run(anonymous.close())
        rig.run(producer.close())
        rig.run(consumer.close())
        rig.run(session.close())
    assert not rig.core.sessions
    return history


def pulling(rig: CuttingRig) -> History:
    """A non-blocking receive returns None only after the broker confirms that the queue is empty."""
    history = History(rig)
    fill_queue(rig, "m0", "m1")
    session = rig.session()
    consumer = rig.consumer(session, prefetch=0)
    received = []
    while (delivery := rig.run(receive(consumer, None, wait=False))) is not None:
        received.append(decode(delivery))
    assert list(dict.fromkeys(bodies(received))) == ["m0", "m1"]
    return history


CONVERSATIONS: dict[str, Callable[[CuttingRig], History]] = {
    each.__name__: each
    for each in (
        sending, sending_async, receiving_auto, receiving_client, consume_and_produce, rolling_back, recovering,
        listening, subscribed, request_and_reply, browsing, open_and_close, pulling,
    )
}  # fmt: skip


def check(name: str, cut: Any, **options: Any) -> None:
    history = run_conversation(CONVERSATIONS[name], cut, **options)
    rig = history.rig
    if name in ("sending", "sending_async"):
        check_sends(history, remaining_messages(rig), [], allow_duplicates=bool(options))
        if options:
            assert set(history.sends.values()) == {SENT}
        assert list(history.sends.values()).count(UNKNOWN) <= (1 if name == "sending" else 5)
    elif name in ("receiving_auto", "listening"):
        assert remaining_messages(rig) == []
    elif name == "receiving_client":
        assert remaining_messages(rig) == []
    elif name == "consume_and_produce":
        rest, moved = bodies(remaining_messages(rig)), bodies(remaining_messages(rig, "p"))
        assert Counter(rest) + Counter(moved) == Counter(["m0", "m1", "m2"]), (
            rest,
            moved,
            history.done,
            history.in_doubt,
        )
        assert set(history.done) <= set(moved) and len(history.in_doubt) <= 1
        assert set(rest) <= set(history.in_doubt)
    elif name in ("rolling_back", "recovering"):
        assert bodies(remaining_messages(rig)) == ["m0", "m1", "m2"]
    elif name == "browsing":
        assert remaining_messages(rig) == ["m0", "m1", "m2", "m3"], "browsing changed the queue"


@pytest.mark.parametrize("name", CONVERSATIONS)
def test_cut_at_every_frame(name: str) -> None:
    for cut in every_cut(CONVERSATIONS[name]):
        try:
            check(name, cut)
        except BaseException as error:
            raise AssertionError(f"{name}, cut at {cut}: {type(error).__name__}: {error}") from error


@pytest.mark.parametrize("name", ["sending", "sending_async"])
def test_cut_at_every_frame_with_resend_in_flight(name: str) -> None:
    """No send fails and no message is missing, but duplicates are allowed."""
    for cut in every_cut(CONVERSATIONS[name], resend_in_flight=True):
        try:
            check(name, cut, resend_in_flight=True)
        except BaseException as error:
            raise AssertionError(f"{name}, cut at {cut}: {type(error).__name__}: {error}") from error


@pytest.mark.parametrize("wait", [True, False])
def test_rabbitmq_worker_resumes_after_any_cut(wait: bool) -> None:
    """Covers the growing prefetch, a redelivery by the broker (m5) and a local one (m8 and m9)."""
    texts = [f"m{number}" for number in range(12)]

    def work(cut: Any) -> CuttingRig:
        config = {"queues": {"q": {}, "p": {}}}
        rig = CuttingRig(cut, broker=create_broker("rig", config, profile="rabbitmq", clock=lambda: 1_700_000_000.0))
        assert rig.core.profile.counts_releases
        fill_queue(rig, *texts)
        history, session = History(rig), rig.session(AcknowledgeMode.CLIENT)
        consumer, producer = rig.consumer(session), rig.producer(session, "p")
        while (delivery := rig.run(receive(consumer, None, wait=wait))) is not None:
            text = decode(delivery).partition("*")[0]
            is_new = text not in history.sends
            history.send(producer, text)
            if history.sends[text] != SENT or (is_new and text in ("m5", "m9")):
                rig.run(session.recover())
            elif text != "m8":
                session.deliveries.acknowledge(None)
        assert history.sends == dict.fromkeys(texts, SENT), cut
        return rig

    for direction, count in work(None).moved.items():
        for number in range(count):
            assert work((direction, number)).cuts == 1


@pytest.mark.parametrize("target", ["producer", "session", "connection"])
def test_offline_close_fails_send_kept_for_resend(target: str) -> None:
    rig = CuttingRig(resend_in_flight=True, close_timeout=1)
    session = rig.session()
    producer = rig.producer(session)
    future: Any = StepFuture()
    assert producer.post(encode("m"), future)
    rig.down = True
    rig.cut()
    assert producer.resend_queue and not future.done()
    rig.outcome({"producer": producer, "session": session, "connection": rig.core}[target].close())
    error = future.exception()
    assert isinstance(error, ConnectionLostError) and error.outcome_unknown


def test_closed_sessions_are_not_restored() -> None:
    rig = CuttingRig()
    open_and_close(rig)
    rig.cut()
    rig.pump()
    assert not rig.core.sessions and not rig.core.connection_session.links
    assert isinstance(rig.outcome(rig.core.create_session(AcknowledgeMode.AUTO)), ClientSession)
