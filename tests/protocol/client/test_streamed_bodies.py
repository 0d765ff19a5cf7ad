"""Streamed message bodies, which are read while they are still arriving."""

from __future__ import annotations

import pytest

from jmsish.client.commit import commit
from jmsish.client.dispatch import next_for_listener
from jmsish.client.receive import receive
from jmsish.destination import Queue, Topic
from jmsish.engine.transfers import OutgoingStream
from jmsish.errors import (
    IllegalStateError,
    JMSError,
    MessageFormatError,
    OperationTimeoutError,
    TransactionRolledBackError,
)
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import SESSION_CALLS, Peer, message
from tests.support.transactions.calls import play


def test_session_close_wakes_a_blocked_reader() -> None:
    peer = Peer(stream_threshold=100)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    (link,) = peer.links
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x01\x00\x00" + bytes(1000), last=False)
    delivery = peer.run(receive(consumer, None))
    body = session.streamed_body
    assert body is not None and body.delivery is delivery
    assert body.take(2000) == bytes(1000) and body.take(1) is None
    waiting = peer.begin(body.wait())
    session.begin_close()
    peer.run(waiting)
    with pytest.raises(IllegalStateError, match="closed"):
        peer.run(body.wait())


def test_aborted_body_raises_and_the_session_continues() -> None:
    peer = Peer(stream_threshold=100)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    (link,) = peer.links
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x01\x00\x00" + bytes(1000), last=False)
    peer.run(receive(consumer, None))
    body = session.streamed_body
    assert body is not None and len(body.take(5) or b"") == 5
    stream.abort()
    peer.pump()
    with pytest.raises(JMSError, match="aborted"):
        body.take(1)
    peer.enqueue(1)
    assert peer.receive(consumer, 1) == [message(1)]


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"\x00Su\xb0\x00\x00\x08\x00" + bytes(2000), "ends inside its body"),
        (b"\x00Su\xb0\x00\x00\x01\x00" + bytes(256) + b"\x00Sw\x40" + bytes(1000), "unexpected section"),
        (b"\x00Su\xb0\x00\x00\x01\x00" + bytes(256) + b"\xff" * 1000, "inside"),
    ],
)
def test_malformed_body_raises_a_format_error(data: bytes, text: str) -> None:
    peer = Peer(stream_threshold=100)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    (link,) = peer.links
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(data[:600], last=False)
    delivery = peer.run(receive(consumer, None))
    body = session.streamed_body
    assert body is not None and body.delivery is delivery
    stream.put(data[600:], last=True)
    peer.pump()
    with pytest.raises(MessageFormatError, match=text):
        while body.take(100):
            pass


def test_footer_is_not_part_of_the_body() -> None:
    peer = Peer(stream_threshold=10)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    (link,) = peer.links
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(b"\x00Su\xa0\x05hello\x00Su\xa0\x06 world", last=False)
    peer.run(receive(consumer, None))
    body = session.streamed_body
    assert body is not None
    stream.put(b"\x00Sx\xc1\x01\x00", last=True)
    peer.pump()
    chunks = []
    while chunk := body.take(100):
        chunks.append(chunk)
    assert b"".join(chunks) == b"hello world" and session.streamed_body is None
    assert peer.take_log()[-1] == "accepted 0"


def start_body(link, settled=False, head=b""):
    stream = OutgoingStream(link, state=None, settled=settled, context=None)
    stream.put(head + b"\x00Su\xb0\x00\x00\x07\xd0" + bytes(1000), last=False)
    return stream


def receive_half(mode, **options):
    """Receive a message with a 2,000-byte body of which half has arrived."""
    peer = Peer(stream_threshold=100, **options)
    session = peer.session(mode)
    consumer = peer.consumer(session)
    peer.take_log()
    stream = start_body(peer.links[0])
    peer.run(receive(consumer, None))
    return peer, session, stream


def settlements(peer):
    return [line for line in peer.take_log() if not line.startswith(("credit", "drain", "declare", "attach", "detach"))]


@pytest.mark.parametrize(
    ("mode", "operation", "expected"),
    [
        (AcknowledgeMode.TRANSACTED, "commit", ["accepted in a transaction 0", "commit"]),
        (AcknowledgeMode.TRANSACTED, "rollback", ["accepted in a transaction 0", "rollback"]),
        (AcknowledgeMode.CLIENT, "recover", ["failed 0"]),
        (AcknowledgeMode.CLIENT, "close", ["failed 0", "end"]),
        (AcknowledgeMode.AUTO, "close", ["accepted 0", "end"]),
    ],
)
def test_operation_waits_for_the_last_frame(mode, operation, expected):
    peer, session, stream = receive_half(mode)
    steps = SESSION_CALLS[operation](session)
    wakeup, _ = next(steps)
    assert settlements(peer) == []
    assert not wakeup.done()
    stream.put(bytes(1000), last=True)
    peer.pump()
    peer.run(steps)
    assert settlements(peer) == expected


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
def test_aborted_body_does_not_keep_a_closed_consumer_attached(mode):
    peer, session, stream = receive_half(mode)
    stream.abort()
    peer.pump()
    peer.run(session.consumers[0].close())
    assert peer.take_log() == ["drain", "detach"]


def test_acknowledgement_follows_the_last_frame():
    peer, session, stream = receive_half(AcknowledgeMode.CLIENT)
    body = session.streamed_body
    session.deliveries.acknowledge(None)
    assert settlements(peer) == []
    with pytest.raises(IllegalStateError, match="no longer available"):
        body.take(1)
    stream.put(bytes(1000), last=True)
    assert settlements(peer) == ["accepted 0"]


def test_prefetched_stream_is_released_after_the_last_frame():
    peer = Peer(stream_threshold=100)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    stream = start_body(peer.links[0])
    peer.take_log()
    steps = peer.begin(consumer.close())
    assert settlements(peer) == []
    stream.put(bytes(1000), last=True)
    peer.run(steps)
    assert settlements(peer) == ["released 0"]


def test_commit_rolls_back_if_the_link_ends_mid_body():
    peer, session, _ = receive_half(AcknowledgeMode.TRANSACTED)
    steps = peer.begin(commit(session))
    peer.links[0].detach()
    with pytest.raises(TransactionRolledBackError):
        peer.run(steps)
    assert settlements(peer) == ["rollback"]


def test_commit_rolls_back_if_the_client_ends_the_link_of_an_oversized_body():
    peer, session, stream = receive_half(AcknowledgeMode.TRANSACTED, max_message_size=1500)
    stream.put(bytes(1000), last=True)
    peer.pump()
    with pytest.raises(TransactionRolledBackError, match="still arriving"):
        peer.run(commit(session))


def test_unreadable_streamed_message_is_never_delivered_without_its_body():
    peer = Peer(stream_threshold=100)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    consumer.include_unreadable = True
    start_body(peer.links[0], head=b"\x00St\xc1\x03\x02\x43\x43")  # A property's name is a number.
    peer.pump()
    assert consumer.receive_now() is None


def test_commit_rolls_back_if_the_last_frame_is_late():
    peer, session, stream = receive_half(AcknowledgeMode.TRANSACTED)
    with pytest.raises(TransactionRolledBackError, match="request_timeout"):
        peer.run(commit(session))
    stream.put(bytes(1000), last=True)
    assert settlements(peer) == ["rollback", "failed 0"]


def test_body_may_overrun_the_session_window():
    peer, session, stream = receive_half(AcknowledgeMode.AUTO)
    window = session.engine_session
    window.incoming_end, window.incoming_left = window.next_incoming_id, 0
    stream.put(bytes(1000), last=True)
    peer.pump()
    body = session.streamed_body
    assert b"".join(iter(lambda: body.take(2000), b"")) == bytes(2000)
    assert window.next_incoming_id == peer.links[0].session.next_outgoing_id


@pytest.mark.parametrize(
    ("mode", "call", "expected"),
    [
        (AcknowledgeMode.TRANSACTED, "commit", "accepted in a transaction 0 | commit, declare"),
        (AcknowledgeMode.CLIENT, "recover", "drain | failed 0, credit 10"),
    ],
)
def test_bundled_broker_gets_the_outcome_before_the_last_frame(mode, call, expected):
    peer, session, _ = receive_half(mode, profile="jmsish")
    peer.run(SESSION_CALLS[call](session))
    assert peer.take_writes() == expected


def test_outcome_follows_the_last_frame_behind_any_router():
    peer, _, _ = receive_half(AcknowledgeMode.TRANSACTED, profile="jmsish", properties={"router-id": "a"})
    assert settlements(peer) == []


def test_commit_does_not_wait_for_an_unreadable_body_that_was_sent_settled():
    peer = Peer(stream_threshold=100)
    session = peer.session()
    consumer = peer.consumer(session)
    start_body(peer.links[0], settled=True, head=b"\x00St\xc1\x03\x02\x43\x43")
    peer.take_log()
    assert consumer.receive_now() is None
    peer.run(peer.producer(session).send(message(9), None))
    play(peer, commit(session))
    assert settlements(peer) == ["transfer", "commit"]


@pytest.mark.parametrize("acknowledges_first", [True, False])
def test_close_does_not_wait_for_a_body_whose_link_has_ended(acknowledges_first):
    peer, session, _ = receive_half(AcknowledgeMode.CLIENT)
    if acknowledges_first:
        session.deliveries.acknowledge(None)
    peer.links[0].detach()
    peer.pump()
    session.deliveries.acknowledge(None)
    peer.run(session.close())
    assert peer.take_writes() == "detach | end"


def test_each_commit_waits_for_all_of_its_bodies():
    peer = Peer(stream_threshold=100)
    session = peer.session()
    consumers = [peer.consumer(session, source=Queue(name)) for name in "qr"]
    for _ in range(2):
        streams = [start_body(link) for link in peer.links]
        for consumer in consumers:
            peer.run(receive(consumer, None))
        committing = commit(session)
        wakeup, _ = next(committing)
        for stream in streams:
            assert not wakeup.done()
            stream.put(bytes(1000), last=True)
            peer.pump()
        peer.run(committing)
        assert settlements(peer)[-1] == "commit"


def test_last_frame_wakes_both_a_commit_and_a_close():
    peer, session, stream = receive_half(AcknowledgeMode.TRANSACTED)
    calls = [commit(session), session.close()]
    wakeups = [next(call)[0] for call in calls]
    stream.put(bytes(1000), last=True)
    peer.pump()
    assert [wakeup.done() for wakeup in wakeups] == [True, True]


@pytest.mark.parametrize(("ends", "expected"), [("body", ["released 1"]), ("link", [])])
def test_unread_body_of_another_consumer_does_not_affect_the_transaction(ends, expected):
    peer, session, stream = receive_half(AcknowledgeMode.TRANSACTED, profile="activemq")
    other = peer.consumer(session, source=Topic("t"))
    unread = start_body(peer.links[1])
    peer.pump()
    with pytest.raises(OperationTimeoutError):
        peer.run(other.close())
    if ends == "body":
        unread.put(bytes(1000), last=True)
    else:
        peer.links[1].detach()
    assert settlements(peer) == expected
    stream.put(bytes(1000), last=True)
    peer.run(commit(session))
    assert settlements(peer) == ["accepted in a transaction 0", "commit"]


def test_acknowledging_an_earlier_message_leaves_the_current_body_readable():
    peer, session, stream = receive_half(AcknowledgeMode.INDIVIDUAL)
    first = session.streamed_body.delivery
    stream.put(bytes(1000), last=True)
    start_body(peer.links[0])
    peer.run(receive(session.consumers[0], None))
    session.deliveries.acknowledge(first)
    assert session.streamed_body.take(2000) == bytes(1000)


@pytest.mark.parametrize(("settled", "expected"), [(False, ["accepted 0"]), (True, [])])
@pytest.mark.parametrize("listens", [True, False])
def test_body_is_accepted_when_it_is_closed_unless_a_listener_is_still_running(listens, settled, expected):
    peer = Peer(stream_threshold=100)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    consumer.set_listening(listens)
    stream = start_body(peer.links[0], settled)
    peer.take_log()
    assert next_for_listener(session) if listens else consumer.receive_now()
    stream.put(bytes(1000), last=True)
    session.streamed_body.close()
    if listens:
        assert settlements(peer) == []
        session.deliveries.listener_returned()
    assert settlements(peer) == expected


def test_message_whose_body_a_requeue_has_discarded_is_not_delivered():
    peer = Peer(stream_threshold=100)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    peer.enqueue(1)
    peer.receive(consumer, 1)
    stream = start_body(peer.links[0])
    peer.take_log()
    recovering = peer.begin(consumer.session.recover())
    assert consumer.receive_now() is None
    stream.put(bytes(1000), last=True)
    peer.run(recovering)
    assert sorted(settlements(peer)) == ["failed 0", "released 1"]


@pytest.mark.parametrize("call", ["commit", "rollback"])
def test_unread_body_holds_the_broker_back_again_after_a_wait(call):
    peer, session, stream = receive_half(AcknowledgeMode.TRANSACTED)
    steps = peer.begin(SESSION_CALLS[call](session))
    stream.put(bytes(1000), last=True)
    peer.run(steps)
    peer.core.engine.unread_limit = 1000
    start_body(peer.links[0])
    peer.pump()
    assert session.engine_session.window_paused
