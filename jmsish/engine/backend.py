"""The interface between the protocol state machines and the wire, and its pure-Python implementation."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Protocol

from jmsish.codec import NULL, TRUE, encode_binary, encode_boolean, encode_uint
from jmsish.codec.composites import composite
from jmsish.codec.frames import AMQP_FRAME, HEADER, frame
from jmsish.codec.performatives import (
    TRANSFER,
    Begin,
    Flow,
    encode_close,
    encode_detach,
    encode_disposition,
    encode_end,
)
from jmsish.codec.states import AmqpError, DeliveryState
lazy from jmsish.engine.connection import Engine
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link
lazy from jmsish.engine.session import EngineSession

_pack_disposition = Struct(">IBBH4sBBBBIBIB").pack


class Backend(Protocol):
    """Encodes the outgoing frames of one connection, and can observe the incoming ones.

    Each ``write_*`` method appends a frame to the engine's output list and returns its size. The ``on_*`` methods
    receive the peer's frames after validation; ``fields`` is the encoded field list. Only a backend that keeps protocol
    state of its own, such as Qpid Proton's, needs to override the ``on_*`` methods.
    """

    name: str
    size_margin: int
    """Bytes by which this backend's frames may be longer than those of :mod:`jmsish.codec` (the native encoding)."""
    inline: bool
    """Whether the engine's hot paths may bypass the backend and handle frames themselves."""

    def write_open(self, engine: Engine, body: bytes) -> int:
        """Write an open. ``body`` is the native encoding, which is known to fit a frame."""

    def write_begin(self, session: EngineSession, begin: Begin) -> tuple[int, int]:
        """Write a begin, and return its size and the channel used."""

    def write_attach(self, link: Link, body: bytes) -> int:
        """Write an attach. ``body`` is the native encoding, which is known to fit a frame."""

    def write_flow(self, session: EngineSession, link: Link | None, flow: Flow) -> int: ...

    def write_transfer(self, delivery: Delivery, payload: bytes, first: bool, more: bool) -> int:
        """Write one frame of a delivery. A backend may defer it until :meth:`flush` and return an estimated size."""

    def write_disposition(
        self,
        session: EngineSession,
        is_receiver: bool,
        first: int,
        last: int,
        settled: bool,
        state: DeliveryState | None,
    ) -> int: ...

    def write_detach(self, link: Link, closed: bool, error: AmqpError | None) -> int: ...

    def write_end(self, session: EngineSession, error: AmqpError | None) -> int: ...

    def write_close(self, error: AmqpError | None) -> int: ...

    def on_open(self, fields: bytes) -> None:
        return

    def on_begin(self, session: EngineSession, begin: Begin) -> None:
        return

    def on_attach(self, link: Link, fields: bytes) -> None:
        return

    def on_flow(self, session: EngineSession, link: Link | None, flow: Flow) -> None:
        return

    def on_deliveries(self, frames: bytes, deliveries: list[Delivery]) -> None:
        """Handle consecutive transfer frames that each hold one complete delivery."""
        return

    def on_transfer(self, delivery: Delivery, payload: bytes, more: bool, aborted: bool) -> bytes:
        """Handle a transfer frame that was not passed to :meth:`on_deliveries`, and return its payload."""
        return payload

    def on_discarded(self, link: Link, delivery_id: int | None) -> None:
        """Handle a transfer that arrived after the local detach."""
        return

    def on_disposition(
        self, session: EngineSession, deliveries: list[Delivery], settled: bool, state: DeliveryState | None
    ) -> None:
        return

    def on_detach(self, link: Link, fields: bytes) -> None:
        return

    def on_end(self, session: EngineSession, fields: bytes) -> None:
        return

    def on_close(self, fields: bytes) -> None:
        return

    def release(self, session: EngineSession, deliveries: list[Delivery]) -> None:
        """Free the backend's state for deliveries that need no further disposition. All have the same direction."""
        return

    def flush(self) -> None:
        """Append deferred transfers to the output."""
        return

    def close(self) -> None:
        """Free all resources once the connection's input and output are closed. May be called more than once."""
        return


BackendFactory = Callable[[list[bytes]], Backend]
"""Creates a backend that writes to the given output list."""


class NativeBackend(Backend):
    """Encodes frames with :mod:`jmsish.codec`."""

    name = "native"
    size_margin = 0

    def __init__(self, output: list[bytes]) -> None:
        self.inline = True
        self._output = output

    def _write(self, channel: int, body: bytes) -> int:
        self._output.append(frame(channel, body))
        return len(body) + 8

    def write_open(self, engine: Engine, body: bytes) -> int:
        return self._write(0, body)

    def write_begin(self, session: EngineSession, begin: Begin) -> tuple[int, int]:
        return self._write(session.channel, begin.encode()), session.channel

    def write_attach(self, link: Link, body: bytes) -> int:
        return self._write(link.session.channel, body)

    def write_flow(self, session: EngineSession, link: Link | None, flow: Flow) -> int:
        return self._write(session.channel, flow.encode())

    def write_transfer(self, delivery: Delivery, payload: bytes, first: bool, more: bool) -> int:
        performative = transfer_performative(delivery, first, more)
        size = 8 + len(performative) + len(payload)
        self._output += (HEADER.pack(size, 2, AMQP_FRAME, delivery.link.session.channel), performative, payload)
        return size

    def write_disposition(
        self,
        session: EngineSession,
        is_receiver: bool,
        first: int,
        last: int,
        settled: bool,
        state: DeliveryState | None,
    ) -> int:
        data = disposition_frame(session.channel, is_receiver, first, last, settled, state)
        self._output.append(data)
        return len(data)

    def write_detach(self, link: Link, closed: bool, error: AmqpError | None) -> int:
        return self._write(link.session.channel, encode_detach(link.handle, closed, error))

    def write_end(self, session: EngineSession, error: AmqpError | None) -> int:
        return self._write(session.channel, encode_end(error))

    def write_close(self, error: AmqpError | None) -> int:
        return self._write(0, encode_close(error))


def disposition_frame(
    channel: int, is_receiver: bool, first: int, last: int, settled: bool, state: DeliveryState | None
) -> bytes:
    """Encode a disposition frame, if possible with the fixed-width fields that a jmsish peer parses fastest."""
    encoded = None if state is None else state.encoded
    if encoded is None or (size := len(encoded)) > 0xF0:
        return frame(channel, encode_disposition(is_receiver, first, last, settled, encoded))
    role, flag = 0x41 if is_receiver else 0x42, 0x41 if settled else 0x42
    head = _pack_disposition(
        26 + size, 2, 0, channel, b"\x00\x53\x15\xc0", 13 + size, 5, role, 0x70, first, 0x70, last, flag
    )
    return head + encoded


def transfer_performative(delivery: Delivery, first: bool, more: bool) -> bytes:
    """Encode the performative for one frame of an outgoing delivery."""
    return composite(
        TRANSFER,
        encode_uint(delivery.link.handle),
        encode_uint(delivery.id),
        encode_binary(delivery.tag) if first else NULL,
        encode_uint(delivery.message_format) if first else NULL,
        encode_boolean(delivery.settled),
        encode_boolean(more),
        NULL,
        NULL if delivery.state is None else delivery.state.encoded,  # Required on every frame by Part 4, 4.4.1.
        NULL,
        TRUE if delivery.aborted else NULL,
    )
