"""Mutate the structure, bytes and chunking of a conversation.

Structural mutations change, drop or add fields, and drop, repeat or move frames. Byte mutations corrupt the encoded
result. Some conversations stay unchanged, because valid input finds bugs too.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

from jmsish.codec import encode
from jmsish.types import Array, Byte, Char, Described, Float, Long, Short, Symbol, Timestamp, UByte, UInt, ULong, UShort
from tests.generated.fuzz.frame_specs import Command, Composite, FrameSpec, ManagementRequest
from tests.support.protocol.frames import AMQP_HEADER, COMPOSITES, SASL_HEADER, Raw, wrap

NUMBERS = (0, 1, 2, 4, 5, 127, 128, 255, 256, 0x7FFF, 0xFFFF, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFE, 0xFFFFFFFF)
LONG_NUMBERS = (2**63 - 1, 2**63, 2**64 - 1)
TEXTS = ("", "a", "q0", "$management", "temp-", "x" * 256, "x" * 5000, "\x00", "ä€😀", "q0/../q1", "%s%n{}", "a" * 70,
         "amqp:accepted:list", "1e999", "[" * 50, '{"a":' * 40, "\ufffe\ud7ff", "-1", "NaN")  # fmt: skip
ODD: tuple[Any, ...] = (
    None, True, False, b"", b"\xff" * 40, UUID(int=0), Char("x"), Float(float("nan")), float("inf"), float("-inf"),
    Byte(-128), Short(-1), Long(-(2**63)), Timestamp(2**63 - 1), Timestamp(-(2**63)), [], [[]], [1, "x", None], {},
    {"a": {"b": {}}}, {None: 1}, {1: 2, 0: 3}, {Symbol("a"): b"b"}, Array([Symbol("a")], 0xA3), Array([], 0x40),
    Array([UInt(1), UInt(2)], 0x70), Described(ULong(0x24), []), Described(Symbol("x:y"), "z"),
    Described(Described(ULong(1), 2), 3), Described(ULong(2**64 - 1), {"x": 1}), Described("text", None),
    Described(ULong(0x28), []), Described(ULong(0x30), []), Described(ULong(0x34), []), Described(ULong(0x23), []),
)  # fmt: skip
RAW = tuple(map(Raw, (
    b"", b"\x00", b"\x00\x00\x00\x00", b"\x00\x53", b"\xc1\x01", b"\xd0\xff\xff\xff\xff\x00\x00\x00\x00",
    b"\xd1\x00\x00\x00\x04\xff\xff\xff\xff", b"\xf0\x00\x00\x00\x05\xff\xff\xff\xff\x40", b"\xe0\x02\xff\x43",
    b"\xb0\xff\xff\xff\xff", b"\xa1\xff", b"\xa3\x02\xff\xff", b"\xa1\x02\xc3\x28", b"\x56\x02", b"\x3f", b"\xff",
    b"\xc0\x01\x00" * 3, b"\xe0\x04\x02\x00\x53\x24", b"\x73\x00\x11\x00\x00", b"\x00\x53\x24\xc0\x02\x00\x00",
    b"\xc0\x04\x01" * 30, b"\x00" * 60 + b"\x40", b"\xc1\x04\x02\x41\x40\x40", b"\xc1\x05\x04\x40\x40\x40\x40",
)))  # fmt: skip
CODES = (0, 1, 0x40, 0x45, 0x7F, 0x80, 0xC0, 0xD0, 0xF0, 0xFF)
PARTS = ("source", "target", "coordinator", "error", "accepted", "modified", "rejected", "received", "released",
         "transactional-state", "declare", "discharge", "declared")  # fmt: skip
NAMES = [name for name in COMPOSITES if not name.startswith("sasl-")]
STRAY = (
    b"", bytes(8), AMQP_HEADER, SASL_HEADER, b"AMQP\x02\x01\x00\x00", b"AMQP\x00\x00\x09\x01",
    b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00\x01", wrap(b""), wrap(b"", kind=1),
    wrap(b"", offset=3), wrap(b"\x00"), b"\x00\x00\x00\x07\x02\x00\x00\x00", b"\xff\xff\xff\xff\x02\x00\x00\x00",
    b"\x00\x00\x00\x0c\x03\x00\x00\x00abcd", b"\x00\x00\x00\x08\x00\x00\x00\x00", wrap(bytes(505)),
)  # fmt: skip


def odd_value(rng: Random) -> Any:
    """Return an unusual value of a random type."""
    kind = rng.randrange(6)
    if kind == 0:
        return rng.choice((UInt, ULong))(rng.choice(NUMBERS))
    if kind == 1:
        return rng.choice((ULong(rng.choice(LONG_NUMBERS)), UByte(255), UShort(65535), rng.choice(NUMBERS[:10])))
    if kind == 2:
        text = rng.choice(TEXTS)
        return Symbol(text) if text.isascii() and rng.random() < 0.5 else text.encode("utf-8", "replace").decode()
    if kind == 3:
        return rng.choice(RAW)
    if kind == 4:
        return Composite(rng.choice(PARTS))
    return rng.choice(ODD)


def boundary_value(rng: Random, kind: Any) -> Any:
    """Return a boundary value of the field's own type."""
    if kind is bool:
        return rng.random() < 0.5
    if kind is UInt:
        return rng.choice(NUMBERS)
    if kind in (UByte, UShort):
        return rng.choice(NUMBERS[:7])
    if kind is ULong:
        return rng.choice(NUMBERS + LONG_NUMBERS)
    if kind is str or kind is Symbol:
        return rng.choice(TEXTS).encode("utf-8", "replace").decode()
    if kind is bytes:
        return rng.choice((b"", b"\x00", b"x" * 32, b"x" * 33, b"no-transaction", bytes(range(256))))
    return odd_value(rng)


class Mutator:
    """Applies structural mutations. ``pool`` holds frames from other conversations for splicing."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.pool: list[FrameSpec] = []
        self.structure: tuple[Callable[[list[FrameSpec]], None], ...] = (
            self.change_field, self.change_field, self.change_field, self.change_field, self.drop_field,
            self.borrow_field, self.add_extra_fields, self.retype_part, self.drop, self.duplicate, self.swap, self.move,
            self.rechannel, self.rehandle, self.rename, self.insert, self.stray, self.change_payload,
            self.change_request, self.renumber,
        )  # fmt: skip

    def mutate(self, frames: list[FrameSpec]) -> list[FrameSpec]:
        """Return a mutated copy."""
        frames = [item.copy() for item in frames]
        for _ in range(self.rng.choice((0, 1, 1, 1, 2, 2, 3, 5, 8))):
            if frames:
                self.rng.choice(self.structure)(frames)
        return frames

    def remember(self, frames: list[FrameSpec]) -> None:
        """Add a sample of the frames to the pool."""
        self.pool += [item.copy() for item in self.rng.sample(frames, min(2, len(frames)))]
        if len(self.pool) > 200:
            del self.pool[:100]

    # --- Fields

    def part(self, frames: list[FrameSpec]) -> Composite | None:
        """Pick a random composite from a random frame."""
        frame = self.rng.choice(frames)
        if isinstance(frame.payload, Command) and self.rng.random() < 0.5:
            return frame.payload.command
        return None if frame.body is None else self.rng.choice(list(frame.body.parts()))

    def change_field(self, frames: list[FrameSpec]) -> None:
        part = self.part(frames)
        if part is not None and (kinds := COMPOSITES[part.name][1]):
            known = list(part.fields)
            name = self.rng.choice(known) if known and self.rng.random() < 0.7 else self.rng.choice(kinds)[0]
            kind = dict(kinds).get(name)
            rng = self.rng
            part.fields[name] = boundary_value(rng, kind) if rng.random() < 0.6 else odd_value(rng)

    def drop_field(self, frames: list[FrameSpec]) -> None:
        part = self.part(frames)
        if part is not None and part.fields:
            del part.fields[self.rng.choice(list(part.fields))]

    def borrow_field(self, frames: list[FrameSpec]) -> None:
        """Copy a field value from another composite."""
        part, other = self.part(frames), self.part(frames)
        if part is not None and other is not None and other.fields and (kinds := COMPOSITES[part.name][1]):
            value = self.rng.choice(list(other.fields.values()))
            part.fields[self.rng.choice(kinds)[0]] = value.copy() if isinstance(value, Composite) else value

    def add_extra_fields(self, frames: list[FrameSpec]) -> None:
        part = self.part(frames)
        if part is not None:
            part.extra_fields += [odd_value(self.rng) for _ in range(self.rng.choice((1, 1, 3, 40)))]

    def retype_part(self, frames: list[FrameSpec]) -> None:
        part = self.part(frames)
        if part is not None:
            inner = [name for name, value in part.fields.items() if isinstance(value, Composite)]
            if inner:
                value = part.fields[self.rng.choice(inner)]
                value.name = self.rng.choice(PARTS)

    # --- Frames

    def index(self, frames: list[FrameSpec]) -> int:
        return self.rng.randrange(len(frames))

    def drop(self, frames: list[FrameSpec]) -> None:
        del frames[self.index(frames)]

    def duplicate(self, frames: list[FrameSpec]) -> None:
        pos = self.index(frames)
        times = self.rng.choice((1, 1, 2, 30))
        frames[pos:pos] = [frames[pos].copy() for _ in range(times)]

    def swap(self, frames: list[FrameSpec]) -> None:
        pos, other = self.index(frames), self.index(frames)
        frames[pos], frames[other] = frames[other], frames[pos]

    def move(self, frames: list[FrameSpec]) -> None:
        frames.insert(self.index(frames), frames.pop(self.index(frames)))

    def rechannel(self, frames: list[FrameSpec]) -> None:
        self.rng.choice(frames).channel = self.rng.choice((0, 1, 2, 3, 255, 4095, 4096, 65535))

    def rehandle(self, frames: list[FrameSpec]) -> None:
        handled = [item for item in frames if item.body is not None and "handle" in item.body.fields]
        if handled:
            body = self.rng.choice(handled).body
            assert body is not None
            body.fields["handle"] = self.rng.choice((0, 1, 2, 3, 4, 255, 4095, 0x7FFFFFFF, 0xFFFFFFFF))

    def rename(self, frames: list[FrameSpec]) -> None:
        body = self.rng.choice(frames).body
        if body is not None:
            body.name = self.rng.choice(NAMES)

    def insert(self, frames: list[FrameSpec]) -> None:
        if self.pool:
            frames.insert(self.index(frames), self.rng.choice(self.pool).copy())

    def stray(self, frames: list[FrameSpec]) -> None:
        data = self.rng.choice(STRAY)
        if self.rng.random() < 0.3:
            data = b"\x00\x00\x00" + bytes([8 + 20]) + b"\x02\x00\x00\x00" + self.rng.randbytes(20)
        frames.insert(self.index(frames), FrameSpec(None, data=data))

    def renumber(self, frames: list[FrameSpec]) -> None:
        """Shift the serial numbers from a random frame onwards."""
        shift = self.rng.choice((1, 5, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFF))
        for frame in frames[self.index(frames) :]:
            for name in ("delivery_id", "next_incoming_id", "next_outgoing_id", "delivery_count", "first"):
                value = None if frame.body is None else frame.body.fields.get(name)
                if type(value) is int and frame.body is not None:
                    frame.body.fields[name] = (value + shift) & 0xFFFFFFFF

    # --- Payloads

    def change_payload(self, frames: list[FrameSpec]) -> None:
        carriers = [item for item in frames if isinstance(item.payload, bytes) and item.payload]
        frame = self.rng.choice(carriers or frames)
        if isinstance(frame.payload, bytes):
            frame.payload = corrupt(self.rng, frame.payload)

    def change_request(self, frames: list[FrameSpec]) -> None:
        requests = [item for item in frames if isinstance(item.payload, ManagementRequest)]
        if not requests:
            return
        frame, rng = self.rng.choice(requests), self.rng
        assert isinstance(frame.payload, ManagementRequest)
        attribute = rng.choice(("operation", "kind", "body", "inside", "named", "reply_to"))
        value = plain_value(rng)
        if attribute == "inside" and isinstance(frame.payload.body, dict):
            body = dict(frame.payload.body)
            key = rng.choice([*body, "add", "name", "arguments", "exchanges", "timeout"]) if body else "name"
            frame.payload = replace(frame.payload, body={**body, key: value})
        elif attribute == "named":
            key = rng.choice(("name", "identity", "type", "count", "offset", "index", "key"))
            frame.payload = replace(frame.payload, named={**frame.payload.named, key: value})
        elif attribute != "inside":
            frame.payload = replace(frame.payload, **{attribute: value})


def plain_value(rng: Random) -> Any:
    """A value that a message body or property can have."""
    value = odd_value(rng)
    while isinstance(value, (Composite, Raw, Decimal)):
        value = odd_value(rng)
    try:
        encode(value)
    except TypeError, ValueError:
        return None
    return value


def corrupt(rng: Random, data: bytes) -> bytes:
    """Apply a few random byte-level corruptions."""
    for _ in range(rng.choice((1, 1, 1, 2, 4))):
        if not data:
            return data
        pos = rng.randrange(len(data))
        kind = rng.randrange(8)
        if kind == 0:
            data = data[:pos] + bytes([data[pos] ^ (1 << rng.randrange(8))]) + data[pos + 1 :]
        elif kind == 1:
            data = (
                data[:pos]
                + bytes([rng.choice((0, 1, 0x40, 0x45, 0x7F, 0x80, 0xC0, 0xD0, 0xF0, 0xFF))])
                + data[pos + 1 :]
            )
        elif kind == 2:
            data = data[:pos] + data[pos + rng.randint(1, 8) :]
        elif kind == 3:
            data = data[:pos] + rng.randbytes(rng.randint(1, 8)) + data[pos:]
        elif kind == 4:
            end = pos + rng.randint(1, 40)
            data = data[:end] + data[pos:]
        elif kind == 5:
            data = data[:pos]
        elif kind == 6:
            data = data[:pos] + rng.choice(RAW).data + data[pos:]
        else:
            data = data[:pos] + rng.choice((1, 255, 65536, 2**31, 2**32 - 1)).to_bytes(4, "big") + data[pos + 4 :]
    return data


def chunks(rng: Random, frames: list[bytes]) -> list[bytes]:
    """Split the input into reads: one per frame, a single one, or at random positions."""
    kind = rng.randrange(8)
    if kind < 4:
        return [data for data in frames if data]
    encoded = b"".join(frames)
    if kind < 6 or len(encoded) < 2:
        return [encoded] if encoded else []
    if kind == 6 and len(encoded) < 600:
        return [encoded[pos : pos + 1] for pos in range(len(encoded))]
    cuts = sorted(rng.randrange(1, len(encoded)) for _ in range(rng.randint(1, 6)))
    return [encoded[start:end] for start, end in zip([0, *cuts], [*cuts, len(encoded)], strict=True) if end > start]
