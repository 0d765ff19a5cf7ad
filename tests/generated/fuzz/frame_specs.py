"""Mutable descriptions of frames, and their encoding.

Values follow ``tests.support.protocol.frames``: plain values take the type of their field, while typed and `Raw`
values are encoded unchanged. `Txn` and `Lease` are placeholders for ids that the broker issues. They are resolved
when the frame is encoded.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from jmsish.codec import encode, encode_list
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.types import Array, Described, Symbol, UByte, UInt, ULong, UShort
from tests.support.protocol.frames import COMPOSITES, Raw

WIRE_TYPES = frozenset({UInt, ULong, UByte, UShort, Symbol, Described, Array})
NULL = b"\x40"


@dataclass
class Txn:
    """Placeholder for a transaction id, counting ``back`` from the most recent one."""

    back: int = 0


@dataclass
class Lease:
    """Placeholder for a freeze lease, counting ``back`` from the most recent one."""

    back: int = 0


@dataclass
class Composite:
    """A described list."""

    name: str
    fields: dict[str, Any] = field(default_factory=dict)
    extra_fields: list[Any] = field(default_factory=list)
    """Fields after the last one that the specification defines."""

    def copy(self) -> Composite:
        return Composite(self.name, {key: copied(value) for key, value in self.fields.items()}, list(self.extra_fields))

    def parts(self) -> Iterator[Composite]:
        """Yield this composite and all nested ones."""
        yield self
        for value in self.fields.values():
            if isinstance(value, Composite):
                yield from value.parts()


@dataclass
class ManagementRequest:
    """A request to the management node; the values in ``body`` and ``named`` may be a :class:`Lease`."""

    operation: Any
    kind: Any
    body: Any = None
    named: dict[str, Any] = field(default_factory=dict)
    reply_to: Any = "answers"

    def encode(self, known: IssuedIds) -> bytes:
        body = self.body
        if isinstance(body, dict):
            body = {key: known.lease(value) if isinstance(value, Lease) else value for key, value in body.items()}
        named = {"operation": self.operation, "type": self.kind, **self.named}
        return encode_message(
            properties=["m1", None, None, None, self.reply_to],
            application_properties={name: value for name, value in named.items() if value is not None},
            body=(AMQP_VALUE, body),
        )


@dataclass
class Command:
    """A declare or a discharge, as the body of a message."""

    command: Composite

    def encode(self, known: IssuedIds) -> bytes:
        return b"\x00\x53\x77" + encode_composite(self.command, known)


Payload = bytes | ManagementRequest | Command


@dataclass
class FrameSpec:
    """A performative with its payload, or arbitrary bytes."""

    body: Composite | None
    channel: int = 0
    payload: Payload = b""
    data: bytes | None = None
    """If set, these bytes are sent instead of a frame."""

    def copy(self) -> FrameSpec:
        payload = self.payload
        if isinstance(payload, Command):
            payload = Command(payload.command.copy())
        elif isinstance(payload, ManagementRequest):
            payload = replace(payload, named=dict(payload.named))
        return FrameSpec(self.body and self.body.copy(), self.channel, payload, self.data)

    @property
    def name(self) -> str:
        return "" if self.body is None else self.body.name


def copied(value: Any) -> Any:
    return value.copy() if isinstance(value, Composite) else value


def frame_spec(name: str, channel: int = 0, payload: Payload = b"", /, **fields: Any) -> FrameSpec:
    return FrameSpec(
        Composite(name, {key: value for key, value in fields.items() if value is not None}), channel, payload
    )


@dataclass
class IssuedIds:
    """The transaction and lease ids that the broker has issued on a connection."""

    txns: list[bytes] = field(default_factory=list)
    leases: list[str] = field(default_factory=list)

    def txn(self, placeholder: Txn) -> bytes:
        return self.txns[-1 - placeholder.back % len(self.txns)] if self.txns else b"no-transaction"

    def lease(self, placeholder: Lease) -> str:
        return self.leases[-1 - placeholder.back % len(self.leases)] if self.leases else "no-lease"


_DESCRIPTORS = {name: b"\x00" + encode(ULong(code)) for name, (code, _) in COMPOSITES.items()}
_FIELDS = {name: tuple(fields) for name, (_, fields) in COMPOSITES.items()}


def encode_field(value: Any, kind: Any, known: IssuedIds) -> bytes:
    if value is None:
        return NULL
    if isinstance(value, Composite):
        return encode_composite(value, known)
    if isinstance(value, Raw):
        return value.data
    if isinstance(value, Txn):
        return encode(known.txn(value))
    if isinstance(value, dict):
        value = {key: known.txn(item) if isinstance(item, Txn) else item for key, item in value.items()}
    if type(value) in WIRE_TYPES or (kind is bytes and not isinstance(value, bytes)):
        return encode_any(value)
    try:
        return encode(kind(value))
    except TypeError, ValueError, AttributeError:
        return encode_any(value)  # A value of the wrong type is useful input too.


def encode_any(value: Any) -> bytes:
    try:
        return encode(value)
    except TypeError, ValueError:
        return encode(repr(value))


def encode_composite(part: Composite, known: IssuedIds) -> bytes:
    fields = part.fields
    items = [encode_field(fields.get(name), kind, known) for name, kind in _FIELDS[part.name]]
    items += [encode_field(value, None, known) if value is not None else NULL for value in part.extra_fields]
    while items and items[-1] == NULL:
        items.pop()
    return _DESCRIPTORS[part.name] + encode_list(items)


def encode_frame(frame: FrameSpec, known: IssuedIds) -> bytes:
    """Encode a frame, resolving its placeholders."""
    if frame.data is not None:
        return frame.data
    assert frame.body is not None
    payload = frame.payload if isinstance(frame.payload, bytes) else frame.payload.encode(known)
    body = encode_composite(frame.body, known) + payload
    kind = 1 if frame.body.name.startswith("sasl-") else 0
    return struct.pack(">IBBH", 8 + len(body), 2, kind, frame.channel & 0xFFFF) + body
