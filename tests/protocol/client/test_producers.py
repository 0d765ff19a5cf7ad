"""Producers: attach fields, send outcomes, completions and interrupted sends."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace
from typing import Any

import pytest

from jmsish.client.commit import commit
from jmsish.client.errors import error_for_outcome
from jmsish.client.failover import FailoverPolicy
from jmsish.client.producer import MAX_CACHED_LINKS, ClientProducer
from jmsish.client.send_tracker import Completion
from jmsish.client.streamed_send import StreamedSend
from jmsish.codec.states import ACCEPTED, RELEASED, AmqpError, Modified, Rejected, TransactionalState
from jmsish.destination import Destination, Queue, TemporaryQueue, TemporaryTopic, Topic
from jmsish.errors import (
    ConnectionLostError,
    InvalidDestinationError,
    JMSError,
    OperationTimeoutError,
    SendRejectedError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsish.message import TextMessage
from jmsish.modes import AcknowledgeMode
from jmsish.options import parse_url
from tests.support.protocol.peer import Peer, message
from tests.support.protocol.producer_peer import ProducerPeer, set_session_window


def send(peer: Peer, producer: ClientProducer, number: int = 1) -> JMSError | None:
    """Send, wait for the outcome, and return the resulting error, if any."""
    outcome: Future[Any] = Future()

    def steps() -> Any:
        yield from producer.send(message(number), outcome)
        yield outcome, producer.session.connection.send_deadline()

    peer.run(steps())
    return error_for_outcome(outcome.result())


def test_attach_has_a_unique_name_and_all_outcomes() -> None:
    peer = ProducerPeer()
    session = peer.auto_session()
    peer.producer_for(session, Queue("orders"))
    peer.producer_for(session, Queue("orders"))
    one, two = peer.attaches()
    assert one.fields["name"] != two.fields["name"] and "orders" in one.fields["name"]
    source = one.fields["source"]
    assert source.address == one.fields["name"]
    words = ("accepted", "rejected", "released", "modified")
    assert [str(outcome) for outcome in source.outcomes] == [f"amqp:{word}:list" for word in words]


@pytest.mark.parametrize(
    ("destination", "capability"),
    [
        (Queue("d"), "queue"),
        (Topic("d"), "topic"),
        (TemporaryQueue("d"), "temporary-queue"),
        (TemporaryTopic("d"), "temporary-topic"),
    ],
)
def test_target_capability_gives_the_destination_type(destination: Destination, capability: str) -> None:
    peer = ProducerPeer()
    session = peer.auto_session()
    named = peer.producer_for(session, destination).link
    anonymous = peer.producer_for(session, None).link
    assert named is not None and anonymous is not None
    named_target, anonymous_target = (
        next(frame for frame in peer.attaches() if frame.fields["name"] == link.name).fields["target"]
        for link in (named, anonymous)
    )
    assert named_target.address == "d" and capability in map(str, named_target.capabilities)
    assert anonymous_target.address is None and not anonymous_target.capabilities


def test_settle_modes_are_mixed_and_first() -> None:
    """In mixed mode, each transfer decides whether it is presettled (Part 2, 2.8.2)."""
    peer = ProducerPeer()
    peer.producer_for(peer.auto_session(), Queue("q"))
    (attach,) = peer.attaches()
    assert attach.fields.get("rcv_settle_mode") in (None, 0)
    assert attach.fields.get("snd_settle_mode") in (None, 2)


def test_delay_requires_the_delayed_delivery_capability() -> None:
    """Either the connection or the link may offer it."""
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    assert "DELAYED_DELIVERY" in str(peer.attaches()[0].fields["desired_capabilities"])
    with pytest.raises(UnsupportedFeatureError, match="delayed delivery"):
        producer.check_delay(Queue("q"))
    for offers, link_offers in (((), ("DELAYED_DELIVERY",)), (("DELAYED_DELIVERY",), ())):
        other = ProducerPeer(offers=("ANONYMOUS-RELAY", *offers))
        other.link_offers = link_offers
        other.producer_for(other.auto_session(), Queue("q")).check_delay(Queue("q"))


def test_delay_support_is_checked_per_link_without_a_relay() -> None:
    peer = ProducerPeer(offers=())
    anonymous = peer.producer_for(peer.auto_session(), None)
    peer.link_offers = ("DELAYED_DELIVERY",)
    peer.run(anonymous.producer_for(Queue("a")))
    peer.link_offers = ()
    peer.run(anonymous.producer_for(Queue("b")))
    anonymous.check_delay(Queue("a"))
    with pytest.raises(UnsupportedFeatureError):
        anonymous.check_delay(Queue("b"))


@pytest.mark.parametrize(
    ("reason", "error"),
    [(AmqpError("amqp:not-found", "no such node"), InvalidDestinationError), (None, InvalidDestinationError)],
)
def test_refused_attach_raises_invalid_destination(reason: AmqpError | None, error: type[JMSError]) -> None:
    peer = ProducerPeer()
    peer.refuses = reason
    session = peer.auto_session()
    with pytest.raises(error):
        peer.producer_for(session, Queue("nowhere"))
    assert session.sends.producers == []


def test_anonymous_producer_caches_links_without_a_relay() -> None:
    peer = ProducerPeer(offers=())
    anonymous = peer.producer_for(peer.auto_session(), None)
    assert peer.attaches() == []
    first = peer.run(anonymous.producer_for(Queue("q0")))
    assert peer.run(anonymous.producer_for(Queue("q0"))) is first
    assert peer.run(anonymous.producer_for(Topic("q0"))) is not first
    for number in range(1, MAX_CACHED_LINKS):
        peer.run(anonymous.producer_for(Queue(f"q{number}")))
    assert first.closed and len(anonymous.delegates) == MAX_CACHED_LINKS
    assert [frame.name for frame in peer.frames].count("detach") == 1
    peer.run(anonymous.close())
    assert [frame.name for frame in peer.frames].count("detach") == MAX_CACHED_LINKS + 1


def test_anonymous_producer_uses_one_link_with_a_relay() -> None:
    peer = ProducerPeer()
    anonymous = peer.producer_for(peer.auto_session(), None)
    assert peer.run(anonymous.producer_for(Queue("a"))) is peer.run(anonymous.producer_for(Topic("b"))) is anonymous
    assert len(peer.attaches()) == 1


@pytest.mark.parametrize(
    ("send_outcome", "text"),
    [
        (Rejected(AmqpError("amqp:resource-limit-exceeded", "the queue is full")), "rejected.*the queue is full"),
        (Rejected(None), "rejected.*no reason"),
        (RELEASED, "released"),
        (Modified(delivery_failed=True), "modified.*delivery failed"),
        (Modified(undeliverable_here=True), "modified.*undeliverable here"),
        (None, "without an outcome"),
    ],
)
def test_outcome_other_than_accepted_is_an_error(send_outcome: Any, text: str) -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    assert send(peer, producer) is None
    if send_outcome is None:
        error = error_for_outcome(None)
    else:
        peer.send_outcome = send_outcome
        error = send(peer, producer)
    assert isinstance(error, SendRejectedError)
    with pytest.raises(SendRejectedError, match=text):
        raise error
    peer.send_outcome = ACCEPTED
    assert send(peer, producer) is None


def test_not_found_rejection_is_an_invalid_destination() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), None)
    peer.send_outcome = Rejected(AmqpError("amqp:not-found", "no such queue"))
    assert isinstance(send(peer, producer), InvalidDestinationError)


def test_unawaited_failure_reaches_the_exception_listener() -> None:
    peer = ProducerPeer()
    errors: list[Any] = []
    peer.core.notifier.exception_listener = errors.append
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    peer.send_outcome = None
    assert all(producer.post(message(number), None) for number in range(3))
    peer.pump()
    assert len(peer.posted) == 3
    delivery = peer.posted[1]
    delivery.link.session.disposition(delivery, RELEASED, True)
    peer.pump()
    ((function, (error,)),) = peer.core.calls
    assert function == peer.core.notifier.exception_listener and "released" in str(error)


def test_transacted_send_is_unsettled_and_carries_the_id() -> None:
    peer = ProducerPeer()
    session = peer.session()
    producer = peer.producer_for(session, Queue("q"))
    peer.run(producer.send(message(1), None))
    peer.pump()
    (delivery,) = peer.posted
    assert isinstance(delivery.remote_state, TransactionalState) and delivery.remote_state.txn_id == b"txn-1"
    assert not delivery.remote_settled
    peer.run(commit(session))


# --- Completions (JMS 3.1, 7.3)


def take_completions(peer: ProducerPeer) -> list[Completion]:
    """Return the completions whose callbacks are due, in order."""
    owners = [getattr(function, "__self__", None) for function, _ in peer.core.calls]
    peer.core.calls.clear()
    return [owner for owner in owners if isinstance(owner, Completion)]


def completions(peer: ProducerPeer) -> list[str]:
    return [str(completion.message.body) for completion in take_completions(peer)]


def test_completions_run_in_send_order() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    peer.send_outcome = None
    for number in (1, 2, 3):
        assert producer.post(message(number), Completion(lambda *_: None, TextMessage(f"m{number}"), producer.session))
    peer.pump()
    first, second, third = peer.posted
    for delivery, due in ((third, []), (first, ["m1"]), (second, ["m2", "m3"])):
        delivery.link.session.disposition(delivery, ACCEPTED, True)
        peer.pump()
        assert completions(peer) == due


def test_completion_waits_for_the_outcome() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    peer.send_outcome = None
    producer.post(message(1), Completion(lambda *_: None, TextMessage("m1"), producer.session))
    peer.pump()
    assert completions(peer) == []
    delivery = peer.posted[0]
    delivery.link.session.disposition(delivery, RELEASED, True)
    peer.pump()
    (completion,) = take_completions(peer)
    assert isinstance(completion.error, SendRejectedError)


def test_close_waits_for_pending_outcomes() -> None:
    peer = ProducerPeer(close_timeout=5)
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    peer.send_outcome = None
    producer.post(message(1), Completion(lambda *_: None, TextMessage("m1"), producer.session))
    closing = peer.begin(producer.close())
    peer.pump()
    assert "detach" not in peer.take_log()
    delivery = peer.posted[0]
    delivery.link.session.disposition(delivery, ACCEPTED, True)
    peer.run(closing)
    assert "detach" in peer.take_log() and completions(peer) == ["m1"]


# --- Blocked and interrupted sends


def test_send_without_credit_times_out_and_sends_nothing() -> None:
    peer = ProducerPeer(credit=0, send_timeout=5)
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    with pytest.raises(OperationTimeoutError, match="queue://q.*send_timeout") as caught:
        send(peer, producer)
    assert not caught.value.outcome_unknown and peer.posted == []
    peer.receiver().flow(10)
    assert send(peer, producer, 2) is None
    assert [delivery.payload for delivery in peer.posted] == [message(2)]


HUGE = bytes(3_000_000)
"""Larger than a session window of 2048 frames of 512 bytes."""


def window_limited_producer(peer: ProducerPeer) -> ClientProducer:
    """Create a producer with small frames, on a session whose window the broker does not reopen."""
    peer.core.engine.max_frame_out = 512
    session = peer.auto_session()
    for remote in peer.engine.remote_sessions.values():
        remote.window_paused = True
    return peer.producer_for(session, Queue("q"))


@pytest.mark.parametrize(
    ("mode", "closed"),
    [(AcknowledgeMode.AUTO, "producer"), (AcknowledgeMode.AUTO, "session"), (AcknowledgeMode.TRANSACTED, "producer")],
)
def test_close_waits_for_the_session_window(mode: AcknowledgeMode, closed: str) -> None:
    peer = ProducerPeer(properties={"product": "jmsish"})  # Transacted sends are pre-settled.
    producer = peer.producer(peer.session(mode))
    set_session_window(peer, False)
    assert producer.post(message(1), None)
    closing = peer.begin((producer if closed == "producer" else producer.session).close())
    set_session_window(peer, True)
    peer.run(closing)
    assert [delivery.payload for delivery in peer.posted] == [message(1)]


def test_close_that_times_out_says_that_sends_may_be_lost() -> None:
    peer = ProducerPeer()
    producer = peer.producer(peer.auto_session())
    peer.send_outcome = None
    assert producer.post(message(1), Completion(lambda *_: None, TextMessage("m1"), producer.session))
    with pytest.raises(OperationTimeoutError, match="close_timeout, so messages may be lost") as caught:
        peer.run(producer.session.close())
    assert caught.value.outcome_unknown
    assert completions(peer) == ["m1"]


def test_commit_fails_if_a_close_dropped_a_send() -> None:
    peer = ProducerPeer(properties={"product": "jmsish"}, close_timeout=0)
    producer = peer.producer(peer.session())
    set_session_window(peer, False)
    assert producer.post(message(1), None)
    with pytest.raises(OperationTimeoutError):
        peer.run(producer.close())
    set_session_window(peer, True)
    with pytest.raises(TransactionRolledBackError):
        peer.run(commit(producer.session))


@pytest.mark.parametrize("closed", ["producer", "session"])
def test_detach_during_close_ends_the_wait(closed: str, caplog: Any) -> None:
    peer = ProducerPeer()
    producer = peer.producer(peer.auto_session())
    peer.send_outcome = None
    assert producer.post(message(1), None)
    closing = peer.begin((producer if closed == "producer" else producer.session).close())
    peer.pump()
    peer.receiver().detach(error=AmqpError("amqp:resource-deleted", "the queue was deleted"))
    peer.run(closing)
    assert "the queue was deleted" in caplog.text


def test_session_ended_by_the_broker_frees_its_channel() -> None:
    peer = ProducerPeer()
    peer.core.engine.channel_max = 0
    for _ in range(2):
        peer.producer(peer.auto_session())
        peer.receiver().session.end(AmqpError("amqp:not-found"))
        assert peer.take_log()[-1] == "end"


def test_detach_during_a_partial_send_is_a_definite_failure() -> None:
    peer = ProducerPeer()
    producer = window_limited_producer(peer)
    outcome: Future[Any] = Future()
    peer.run(producer.send(HUGE, outcome))
    assert not outcome.done() and peer.posted == []
    peer.receiver().detach(error=AmqpError("amqp:resource-deleted", "the queue was deleted"))
    peer.pump()
    with pytest.raises(JMSError, match="deleted") as caught:
        outcome.result(0)
    assert not getattr(caught.value, "outcome_unknown", False)


def test_connection_loss_leaves_unsettled_sends_in_doubt() -> None:
    """A send that was still waiting for credit has definitely failed. Nothing is resent."""
    peer = ProducerPeer(credit=2)
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    peer.send_outcome = None
    for number in (1, 2):
        assert producer.post(message(number), Completion(lambda *_: None, TextMessage(f"m{number}"), producer.session))
    peer.pump()
    blocked = peer.begin(producer.send(message(3), None))
    peer.core.receive_eof()
    due = take_completions(peer)[:2]
    assert [completion.message.body for completion in due] == ["m1", "m2"]
    errors = [completion.error for completion in due]
    assert all(isinstance(error, ConnectionLostError) and error.outcome_unknown for error in errors)
    with pytest.raises(ConnectionLostError) as caught:
        peer.run(blocked)
    assert not caught.value.outcome_unknown and len(peer.posted) == 2


def test_failover_logs_the_non_persistent_sends_that_it_drops(caplog: Any) -> None:
    """The first is in flight. The second waits to be resent, but the session closes before the reconnect."""
    peer = ProducerPeer()
    peer.core.failover = FailoverPolicy(parse_url("failover:(amqp://a)"))
    producer = window_limited_producer(peer)
    peer.send_outcome = None
    assert producer.post(message(1), None) and producer.post(HUGE, None)
    peer.pump()
    peer.core.receive_eof()
    assert caplog.messages[-1] == "1 non-persistent message(s) in flight to peer may have been lost"
    peer.run(producer.session.close())
    assert caplog.messages[-1].startswith("1 non-persistent message(s) were not resent by the producer of queue://q")


def test_only_fully_written_sends_are_in_doubt() -> None:
    peer = ProducerPeer()
    producer = window_limited_producer(peer)
    peer.send_outcome = None
    sent: Future[Any] = Future()
    partial: Future[Any] = Future()
    unsent: Future[Any] = Future()
    peer.run(producer.send(message(1), sent))
    peer.run(producer.send(HUGE, partial))
    peer.run(producer.send(message(2), unsent))
    peer.core.receive_eof()
    in_doubt = []
    for outcome in (sent, partial, unsent):
        with pytest.raises(ConnectionLostError) as caught:
            outcome.result(0)
        in_doubt.append(caught.value.outcome_unknown)
    assert in_doubt == [True, False, False]


def begin_stream(peer: ProducerPeer, producer: ClientProducer, outcome: Future[Any]) -> StreamedSend:
    stream = StreamedSend(producer, outcome)
    assert peer.run(stream.begin())
    return stream


def fill(peer: ProducerPeer, stream: StreamedSend) -> None:
    """Write chunks until the session window is full."""
    while stream.put(bytes(stream.max_part_size), last=False):
        peer.pump()


def test_stream_buffers_one_chunk_while_the_window_is_full() -> None:
    peer = ProducerPeer()
    producer = window_limited_producer(peer)
    stream = begin_stream(peer, producer, Future())
    fill(peer, stream)
    assert len(producer.session.engine_session.backlog) == 1
    waiting = peer.begin(stream.wait())
    peer.pump()
    remote = peer.receiver().session
    remote.window_paused = False
    remote.write_flow()
    peer.run(waiting)
    assert not producer.session.engine_session.backlog and stream.put(bytes(5), last=True)
    peer.pump()
    assert len(peer.posted) == 1


def test_blocked_stream_times_out_and_is_aborted() -> None:
    peer = ProducerPeer(send_timeout=5)
    producer = window_limited_producer(peer)
    stream = begin_stream(peer, producer, Future())
    fill(peer, stream)
    with pytest.raises(OperationTimeoutError):
        peer.run(stream.wait())
    stream.abort()
    remote = peer.receiver().session
    remote.window_paused = False
    remote.write_flow()
    assert send(peer, producer, 2) is None
    assert [delivery.payload for delivery in peer.posted] == [message(2)]


def test_stream_raises_after_a_detach() -> None:
    peer = ProducerPeer()
    producer = window_limited_producer(peer)
    stream = begin_stream(peer, producer, Future())
    fill(peer, stream)
    peer.receiver().detach(error=AmqpError("amqp:resource-deleted", "the queue was deleted"))
    with pytest.raises(JMSError, match="deleted"):
        peer.run(stream.wait())
    with pytest.raises(JMSError, match="deleted"):
        stream.put(b"more", last=True)
    stream.abort()


def test_stream_stops_after_an_early_rejection() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    stream = begin_stream(peer, producer, Future())
    assert stream.put(b"a part", last=False)
    peer.pump()
    (partial,) = peer.receiver().session.incoming.values()
    partial.link.session.disposition(partial, Rejected(AmqpError("amqp:resource-limit-exceeded", "full")), True)
    peer.pump()
    with pytest.raises(SendRejectedError, match="full"):
        stream.put(b"more", last=True)
    stream.abort()
    assert send(peer, producer, 2) is None


def test_oversized_stream_leaves_the_producer_usable() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    assert producer.link is not None
    producer.link.remote = replace(producer.link.remote, max_message_size=100)
    stream = begin_stream(peer, producer, Future())
    stream.put(bytes(60), last=False)
    with pytest.raises(SendRejectedError) as caught:
        stream.put(bytes(60), last=True)
    assert caught.value.condition == "amqp:link:message-size-exceeded"
    stream.abort()
    assert send(peer, producer, 2) is None
    assert [delivery.payload for delivery in peer.posted] == [message(2)]


def test_failed_stream_raises_without_a_callback() -> None:
    peer = ProducerPeer()
    producer = peer.producer_for(peer.auto_session(), Queue("q"))
    stream = StreamedSend(producer, Completion(lambda *_: None, TextMessage("m1"), producer.session))
    assert peer.run(stream.begin())
    stream.put(b"a part", last=False)
    peer.pump()
    peer.core.receive_eof()
    with pytest.raises(ConnectionLostError):
        stream.put(b"more", last=True)
    assert completions(peer) == []
