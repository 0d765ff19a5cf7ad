"""Helpers for tests of the maximum message size."""

from __future__ import annotations

from typing import Any

from jmsish.codec import encode_described
from tests.support.broker.world import Peer, Sender


def sized(size: int, to: str | None = None) -> bytes:
    """Encode a message of exactly ``size`` bytes."""
    head = b"" if to is None else encode_described(0x73, b"\xc0" + bytes([len(to) + 5, 3]) + b"\x40\x40" + _text(to))
    rest = size - len(head) - 8
    body = b"\x00\x53\x77\xb1" + rest.to_bytes(4, "big") + b"x" * rest
    assert len(head + body) == size
    return head + body


def _text(value: str) -> bytes:
    return b"\xa1" + bytes([len(value)]) + value.encode()


def post(sender: Sender, size: int, **options: Any) -> list[Any]:
    outcomes = sender.transfer(sized(size), **options)
    sender.world.run()
    return outcomes


def closed_for_size(peer: Peer) -> bool:
    [error] = peer.closed
    assert error is not None
    return (error.condition, error.description) == ("amqp:connection:forced", "Message size exceeded")
