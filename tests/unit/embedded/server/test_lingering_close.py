"""A peer that keeps sending still receives the close reason instead of a TCP reset."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from jmsish import EmbeddedBroker
from tests.support.protocol.frames import AMQP_HEADER, SENDER, composite, read, write

LIMIT = 1000
FLOOD_BYTES = 8 << 20
TIMEOUT = 30.0


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Extend the linger time, since the default is too short on a busy machine."""
    monkeypatch.setattr("jmsish.embedded.server.connection.LINGER", TIMEOUT)
    with EmbeddedBroker(config={"policy": {"max_message_size": LIMIT}}) as broker:
        listener = broker.listen()
        with socket.create_connection((listener.host, listener.port), timeout=TIMEOUT) as peer:
            yield peer


@pytest.mark.parametrize("replies_to_close", [True, False])
def test_close_frame_survives_unread_input(peer: socket.socket, replies_to_close: bool) -> None:
    frame = write("transfer", 0, bytes(100_000), handle=0, more=True)
    peer.sendall(
        AMQP_HEADER + write("open", container_id="c")
        + write("begin", 0, next_outgoing_id=0, incoming_window=100, outgoing_window=100)
        + write("attach", 0, name="s", handle=0, role=SENDER, initial_delivery_count=0,
                source=composite("source"), target=composite("target", address="q"))
        + write("transfer", 0, bytes(LIMIT + 1), handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    )  # fmt: skip
    for _ in range(FLOOD_BYTES // len(frame)):
        peer.sendall(frame)
    raw = b""
    while data := peer.recv(1 << 16):
        raw += data
        if replies_to_close and raw.count(b"amqp:connection:forced"):
            replies_to_close = False
            peer.sendall(write("close"))
    frames = [each.name for each in read(raw) if each.name != "flow"]
    assert frames == ["header", "open", "begin", "attach", "disposition", "detach", "close"]
