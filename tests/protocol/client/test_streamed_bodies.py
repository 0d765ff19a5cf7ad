"""Streamed message bodies, which are read while they are still arriving."""

from __future__ import annotations

import pytest

from jmsish.client.commit import commit
from jmsish.client.receive import receive
from jmsish.engine.transfers import OutgoingStream
from jmsish.errors import IllegalStateError, JMSError, MessageFormatError, TransactionRolledBackError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import SESSION_CALLS, Peer, message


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


def start_body(link):
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x00\x07\xd0" + bytes(1000), last=False)
    return stream


def receive_half(mode):
    """Receive a message with a 2,000-byte body of which half has arrived."""
    peer = Peer(stream_threshold=100)
    session = peer.session(mode)
    consumer = peer.consumer(session)
    peer.take_log()
    stream = start_body(peer.links[0])
    peer.run(receive(consumer, None))
    return peer, session, stream


def settlements(peer):
    return [line for line in peer.take_log() if not line.startswith(("credit", "drain", "declare", "detach"))]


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
    steps = peer.begin(SESSION_CALLS[operation](session))
    assert settlements(peer) == []
    stream.put(bytes(1000), last=True)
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
    session.deliveries.acknowledge(None)
    assert settlements(peer) == []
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
