"""Owns a Proton transport and its connection, and moves bytes in and out of them."""

from __future__ import annotations

import ctypes
import weakref
from typing import Any, NoReturn

from jmsish.codec.conditions import FRAMING_ERROR, INTERNAL_ERROR, ProtocolError
from jmsish.codec.frames import AMQP_HEADER, HEADER
from jmsish.codec.performatives import NAMES
from jmsish.engine.proton import bindings as pn
from jmsish.engine.proton.bindings import Pointer
from jmsish.engine.proton.frame_patching import FIELDS_OFFSET

_BUFFER_SIZE = 8192  # The initial size of Proton's own buffers.


class ProtonTransport:
    """A bound ``pn_transport_t`` and ``pn_connection_t``. No pointer derived from them is valid after :meth:`free`."""

    def __init__(self) -> None:
        self.connection = pn.connection()
        self.pointer = pn.transport()
        self.failed = False
        self._finalizer = weakref.finalize(self, _Orphan, self.pointer, self.connection)
        self._finalizer.atexit = False  # Daemon threads may still use the connection at exit.
        self._buffer: Any = ctypes.create_string_buffer(_BUFFER_SIZE)  # Slices are bytes, contrary to the type stubs.
        self._address = Pointer(ctypes.addressof(self._buffer))
        self._taken = 0  # Bytes of output that were returned but are still in Proton's buffer.
        pn.transport_set_max_frame(self.pointer, 0)  # The engine checks frame sizes.
        pn.transport_bind(self.pointer, self.connection)
        # The engine's handshake exchanges the real headers and runs SASL.
        self.feed(AMQP_HEADER)
        self.take_output()

    def free(self) -> None:
        if self._finalizer.detach():
            _free(self.pointer, self.connection)

    def push(self, data: bytes) -> None:
        """Have Proton parse ``data``. If Proton stops accepting input, the rest is dropped without an error."""
        size = len(data)
        pos = accepted = pn.transport_push(self.pointer, data, size)
        while accepted > 0 and pos < size:
            chunk = data[pos : pos + 8 * _BUFFER_SIZE]
            accepted = pn.transport_push(self.pointer, chunk, len(chunk))
            pos += accepted

    def feed(self, frames: bytes) -> None:
        """Have Proton parse complete frames. Raise ProtocolError if it rejects one."""
        self.push(frames)
        if pn.transport_capacity(self.pointer) < 0:
            self.reject("a frame")

    def reject(self, subject: str) -> NoReturn:
        """Stop using Proton, and raise a ProtocolError with its reason for not accepting some input."""
        self.failed = True
        condition = pn.transport_condition(self.pointer)
        reason = f"{_text(pn.condition_get_name(condition))} {_text(pn.condition_get_description(condition))}".strip()
        raise ProtocolError(FRAMING_ERROR, f"Proton rejected {subject}: {reason or 'no reason given'}")

    def take_output(self) -> bytes:
        """Return all frames that Proton has to write."""
        if self.failed:
            return b""
        size = pn.transport_peek(self.pointer, self._address, _BUFFER_SIZE)
        if size < 0:  # Proton's output has ended.
            return b""
        data: bytes = self._buffer[self._taken : size]
        if size < _BUFFER_SIZE // 2:
            # Proton had room for more, so there is no more. Removing the output later saves a call for most frames.
            self._taken = size
            return data
        chunks, self._taken = [data], 0
        pn.transport_pop(self.pointer, size)
        while (size := pn.transport_peek(self.pointer, self._address, _BUFFER_SIZE)) > 0:
            chunks.append(self._buffer[:size])
            pn.transport_pop(self.pointer, size)
        return b"".join(chunks)

    def take_frame(self, code: int) -> bytes:
        """Return the frame with the given performative. Drop any flow that Proton wrote before it unprompted."""
        data, pos = self.take_output(), 0
        while pos < len(data):
            end = pos + HEADER.unpack_from(data, pos)[0]
            if data[pos + FIELDS_OFFSET - 1] == code:
                return data[pos:end]
            pos = end
        self.failed = True
        raise ProtocolError(INTERNAL_ERROR, f"Proton did not write the expected {NAMES[code]} frame")

    def read_payload(self, link: Pointer, size: int) -> bytes:
        """Read ``size`` bytes from a link's current delivery."""
        if size <= _BUFFER_SIZE:
            if not size or pn.link_recv(link, self._address, size) == size:
                payload: bytes = self._buffer[:size]
                return payload
        else:
            buffer = bytearray(size)
            if pn.link_recv(link, Pointer(ctypes.addressof(ctypes.c_char.from_buffer(buffer))), size) == size:
                return bytes(buffer)
        self.reject(f"a transfer with a payload of {size} bytes")


class _Orphan:
    """Frees a collected transport's memory in the next garbage collection.

    The current one has yet to finalize the connection's suspended generators, whose clean-up can still write frames.
    """

    def __init__(self, transport: Pointer, connection: Pointer) -> None:
        self._cycle = self  # Leaves this object to the collector.
        weakref.finalize(self, _free, transport, connection).atexit = False


def _free(transport: Pointer, connection: Pointer) -> None:
    pn.transport_unbind(transport)
    pn.connection_release(connection)
    pn.decref(connection)
    pn.decref(transport)


def _text(pointer: Pointer) -> str:
    return ctypes.string_at(pointer).decode(errors="replace") if pointer else ""
