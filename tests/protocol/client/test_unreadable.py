"""An undecodable message is returned to the broker and reported, without a redelivery loop."""

from __future__ import annotations

import pytest

from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message

LATIN_1_ID = b"\x00\x53\x73\xc0\x04\x01\xa1\x01\xe9"
UNREADABLE = [
    b"\x00\x53\x73\xd0\xff\xff\xff\xff",
    b"hello",
    b"\x00\x53\x79\x40",
    b"\x00\x53\x70\xc0\x02\x01\x54",
    b"\x00\x53\x70\x45\x00\x53\x70\x45",
    b"\x00\x53\x72\x45",
    b"\x00\x53\x72\xc1\x01\x00\x00\x53\x72\xc1\x01\x00",
    b"\x00",
]


@pytest.mark.parametrize("data", UNREADABLE, ids=bytes.hex)
def test_unreadable_message_is_returned_and_reported(data: bytes) -> None:
    peer = Peer()
    errors: list[object] = []
    peer.core.notifier.exception_listener = errors.append
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [data, message(2)]
    peer.take_log()
    assert peer.receive(consumer, 1) == [message(2)]
    assert peer.take_log()[:2] == ["failed 0", "accepted 1"]
    disposition = next(frame for frame in peer.frames if frame.name == "disposition")
    assert str(disposition.fields["state"]).count("True") == 2, "expected delivery-failed and undeliverable-here"
    ((function, (error,)),) = peer.core.calls
    assert function == peer.core.notifier.exception_listener and "cannot be read and was returned" in str(error)
    assert error.__cause__ is not None


def test_unreadable_message_that_was_sent_settled_is_skipped_and_its_credit_replaced(caplog) -> None:
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=1)
    peer.links[0].send(b"hello", settled=True)
    peer.take_log()
    assert consumer.receive_now() is None
    assert peer.take_log() == ["credit 1"]
    assert "cannot be read and was skipped" in caplog.text


@pytest.mark.parametrize("data", [*UNREADABLE, LATIN_1_ID], ids=bytes.hex)
def test_debug_logging_does_not_change_what_is_delivered(data: bytes, caplog: pytest.LogCaptureFixture) -> None:
    def receive_at(level: str) -> list[bytes]:
        caplog.set_level(level, "jmsish.trace")
        peer = Peer()
        consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
        peer.messages = [data, message(2)]
        peer.pump()
        return peer.receive(consumer, 1)

    assert receive_at("DEBUG") == receive_at("INFO")
