"""Streamed message bodies, which are read while they are still arriving."""

from __future__ import annotations

import pytest

from jmsish.engine.native.transfers import OutgoingStream
from jmsish.errors import IllegalStateError, JMSError, MessageFormatError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message


def test_session_close_wakes_a_blocked_reader() -> None:
    peer = Peer(stream_threshold=100)
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    (link,) = peer.links
    stream = OutgoingStream(link, state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x01\x00\x00" + bytes(1000), last=False)
    delivery = peer.run(consumer.receive(None))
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
    peer.run(consumer.receive(None))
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
    delivery = peer.run(consumer.receive(None))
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
    peer.run(consumer.receive(None))
    body = session.streamed_body
    assert body is not None
    stream.put(b"\x00Sx\xc1\x01\x00", last=True)
    peer.pump()
    chunks = []
    while chunk := body.take(100):
        chunks.append(chunk)
    assert b"".join(chunks) == b"hello world" and session.streamed_body is None
    assert peer.take_log()[-1] == "accepted 0"
