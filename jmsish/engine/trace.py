"""Frames as lines that a person can read: the frame trace.

Theory of operation.  A :class:`FrameReader` is fed the octets of one direction, cut anywhere, and gives a
:class:`FrameLine` for each frame and protocol header in them, with the names that the standard gives to performatives,
fields and states.  It reads by itself, apart from the engine, so that it shows also what the engine refuses; what it
cannot read it says, and never raises.

Nobody pays for a trace who has none: :func:`engine_kind` is the plain :class:`Engine` unless somebody watches, and
:class:`TracedEngine`, which shows its octets on their way in and out, if somebody does.

What is secret is not shown: the responses of SASL, and the payload of what goes to the node ``$cbs``, which are tokens.

The names of fields, states and termini, and values as the frame trace shows them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import count
from struct import Struct
from struct import error as StructError
from typing import Any

from jmsish.codec.decoder import DecodeError, decode
from jmsish.codec.frames import AMQP_HEADER, SASL_HEADER, name_foreign_protocol
from jmsish.engine.native.connection import Engine
from jmsish.types import Array, Described, Symbol

__all__ = [
    "FrameLine",
    "FrameReader",
    "IN",
    "OUT",
    "TracedEngine",
    "code_of",
    "control_text",
    "engine_kind",
    "fields_text",
    "name_of",
    "watch",
]


_TERMINUS = "address durable expiry-policy timeout dynamic dynamic-node-properties"

_COMPOSITES: dict[int, tuple[str, str]] = {
    # Part 2, 2.7
    0x10: ("open", "container-id hostname max-frame-size channel-max idle-time-out outgoing-locales incoming-locales "
                   "offered-capabilities desired-capabilities properties"),
    0x11: ("begin", "remote-channel next-outgoing-id incoming-window outgoing-window handle-max offered-capabilities "
                    "desired-capabilities properties"),
    0x12: ("attach", "name handle role snd-settle-mode rcv-settle-mode source target unsettled incomplete-unsettled "
                     "initial-delivery-count max-message-size offered-capabilities desired-capabilities properties"),
    0x13: ("flow", "next-incoming-id incoming-window next-outgoing-id outgoing-window handle delivery-count "
                   "link-credit available drain echo properties"),
    0x14: ("transfer", "handle delivery-id delivery-tag message-format settled more rcv-settle-mode state resume "
                       "aborted batchable"),
    0x15: ("disposition", "role first last settled state batchable"),
    0x16: ("detach", "handle closed error"),
    0x17: ("end", "error"),
    0x18: ("close", "error"),
    0x1D: ("error", "condition description info"),
    # Part 3, 3.4 and 3.5
    0x23: ("received", "section-number section-offset"),
    0x24: ("accepted", ""),
    0x25: ("rejected", "error"),
    0x26: ("released", ""),
    0x27: ("modified", "delivery-failed undeliverable-here message-annotations"),
    0x28: ("source", f"{_TERMINUS} distribution-mode filter default-outcome outcomes capabilities"),
    0x29: ("target", f"{_TERMINUS} capabilities"),
    # Part 4, 4.5
    0x30: ("coordinator", "capabilities"),
    0x31: ("declare", "global-id"),
    0x32: ("discharge", "txn-id fail"),
    0x33: ("declared", "txn-id"),
    0x34: ("transactional-state", "txn-id outcome"),
    # Part 5, 5.3.3
    0x40: ("sasl-mechanisms", "sasl-server-mechanisms"),
    0x41: ("sasl-init", "mechanism initial-response hostname"),
    0x42: ("sasl-challenge", "challenge"),
    0x43: ("sasl-response", "response"),
    0x44: ("sasl-outcome", "code additional-data"),
}  # fmt: skip

_NAMES = {code: name for code, (name, _) in _COMPOSITES.items()}
_CODES = {f"amqp:{name}:list": code for code, name in _NAMES.items()}
_FIELDS = {code: tuple(names.split()) for code, (_, names) in _COMPOSITES.items()}

_MODES = {
    "snd-settle-mode": ("unsettled", "settled", "mixed"),
    "rcv-settle-mode": ("first", "second"),
    "code": ("ok", "auth", "sys", "sys-perm", "sys-temp"),
}

LONGEST_BINARY = 32
"""Of more octets only so many are shown."""


def code_of(descriptor: Any) -> Any:
    """The number of a descriptor; a symbol that the standard does not know stays one (Part 1, 1.5)."""
    return _CODES.get(descriptor, descriptor) if isinstance(descriptor, str) else descriptor


def name_of(descriptor: Any) -> str:
    """The name of a performative; the descriptor itself where it is none that the standard knows."""
    if isinstance(descriptor, int) and descriptor in _NAMES:
        return _NAMES[descriptor]
    return str(descriptor) if isinstance(descriptor, str) else hex(descriptor)


def fields_text(code: int, fields: list[Any], *, secret: bool = False) -> str:
    """``name=value`` of each field that is not null; with ``secret``, of a binary only its size."""
    names = _FIELDS.get(code, ())
    shown = []
    for index, value in enumerate(fields):
        if value is None:
            continue
        name = names[index] if index < len(names) else f"field-{index}"
        if secret and isinstance(value, bytes):
            text = f"({len(value)} octets, not shown)"
        else:
            text = _field_text(name, value)
        shown.append(f"{name}={text}")
    return " ".join(shown)


def control_text(payload: bytes) -> str:
    """The declare or discharge that a message for a coordinator holds; empty for any other message."""
    if payload[:5] not in (b"\x00Sw\x00S", b"\x00Sw\x00\x80") or len(payload) > 256:
        return ""
    value = decode(payload, 3)[0]
    return _text(value) if isinstance(value, Described) and code_of(value.descriptor) in (0x31, 0x32) else ""


def _field_text(name: str, value: Any) -> str:
    if name == "role":
        return "receiver" if value else "sender"
    choices = _MODES.get(name, ())
    if choices and isinstance(value, int) and 0 <= value < len(choices):
        return choices[value]
    return _text(value)


def _text(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Symbol):
        return str(value)
    if isinstance(value, str):
        return '"' + value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
    if isinstance(value, bytes):
        rest = f"…({len(value)} octets)" if len(value) > LONGEST_BINARY else ""
        return f"0x{bytes(value[:LONGEST_BINARY]).hex()}{rest}"
    if isinstance(value, Described):
        return _described_text(value)
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_text(key)}: {_text(item)}" for key, item in value.items()) + "}"
    if isinstance(value, (list, tuple, Array)):
        items: Iterable[Any] = value.items if isinstance(value, Array) else value
        return "[" + ", ".join(map(_text, items)) + "]"
    if isinstance(value, int):
        return str(int(value))
    return repr(float(value)) if isinstance(value, float) else repr(value)


def _described_text(value: Described) -> str:
    fields, code = value.value, code_of(value.descriptor)
    name = name_of(code)
    if not isinstance(fields, list):
        return f"{name}({_text(fields)})"
    inside = fields_text(code, fields) if code in _NAMES else ", ".join(map(_text, fields))
    return f"{name}({inside})" if inside else name


OUT, IN = "->", "<-"
"""Directions, as the engine's owner sees them."""

LONGEST_FRAME = 1 << 28
"""What announces more is no frame: from there on the octets are not read."""

_read_header = Struct(">IBBH").unpack_from
_ATTACH, _TRANSFER, _DETACH = 0x12, 0x14, 0x16
_SECRET = frozenset((0x41, 0x42, 0x43, 0x44))
"""The SASL frames that hold what proves an identity: all but the list of mechanisms."""


@dataclass(frozen=True, slots=True)
class FrameLine:
    """One frame: the channel (``None`` for a header and for SASL), the performative, its fields, its octets."""

    channel: int | None
    performative: str
    fields: str
    octets: bytes
    """As they came; those of a frame with a secret end before it."""

    def __str__(self) -> str:
        place = "" if self.channel is None else f"ch {self.channel} "
        return f"{place}{self.performative} {self.fields}".rstrip()


class FrameReader:
    """Reads the frames of one direction."""

    def __init__(self) -> None:
        self._rest = b""
        self._lost = False
        self._secret_links: set[tuple[int, int]] = set()

    def feed(self, octets: bytes) -> Iterator[FrameLine]:
        """The frames that are whole with these octets."""
        data = self._rest + octets if self._rest else octets
        pos = 0
        while not self._lost and len(data) - pos >= 8:
            if data[pos : pos + 4] == b"AMQP":
                end = pos + 8
                yield FrameLine(None, "header", _header_name(data[pos:end]), data[pos:end])
            else:
                size = _read_header(data, pos)[0]
                if not 8 <= size <= LONGEST_FRAME:
                    self._lost = True
                    text = f"{len(data) - pos} octets that are no frame ({name_foreign_protocol(data[pos : pos + 8])})"
                    yield FrameLine(None, "unreadable:", text, data[pos : pos + 64])
                    break
                end = pos + size
                if end > len(data):
                    break
                yield self._read(data[pos:end])
            pos = end
        self._rest = b"" if self._lost else data[pos:]

    def _read(self, frame: bytes) -> FrameLine:
        size, offset, kind, channel = _read_header(frame, 0)
        if kind == 0 and size == offset * 4:
            return FrameLine(channel, "empty", "", frame)
        try:
            described, end = decode(frame, offset * 4)
            code, fields = code_of(described.descriptor), described.value
            name = name_of(code)
            if kind == 1:
                shown = frame[: offset * 4] if code in _SECRET else frame
                return FrameLine(None, name, fields_text(code, fields, secret=code in _SECRET), shown)
            text = fields_text(code, fields)
            if code == _TRANSFER:
                hidden = (channel, fields[0]) in self._secret_links
                text += _payload_text(frame[end:], hidden)
                return FrameLine(channel, name, text, frame[:end] if hidden else frame)
            self._note_link(channel, code, fields)
            return FrameLine(channel, name, text, frame)
        except (DecodeError, IndexError, AttributeError, TypeError, ValueError, StructError) as fault:
            return FrameLine(channel, "unreadable:", f"a frame of {size} octets: {fault}", frame)

    def _note_link(self, channel: int, code: int, fields: list[Any]) -> None:
        """A sender of ``$cbs`` is remembered, for what it sends are tokens."""
        if code == _ATTACH:
            target = fields[6] if len(fields) > 6 else None
            address = target.value[0] if isinstance(target, Described) and target.value else None
            if not fields[2] and isinstance(address, str) and address.endswith("$cbs"):
                self._secret_links.add((channel, fields[1]))
        elif code == _DETACH:
            self._secret_links.discard((channel, fields[0]))


def _header_name(octets: bytes) -> str:
    known = {AMQP_HEADER: "AMQP 1.0", SASL_HEADER: "AMQP 1.0 with SASL"}
    return known.get(octets) or name_foreign_protocol(octets)


def _payload_text(payload: bytes, hidden: bool) -> str:
    if hidden:
        return f" payload=({len(payload)} octets, not shown)"
    control = control_text(payload)
    return f" payload=({len(payload)} octets{', ' + control if control else ''})"


# -- who watches -------------------------------------------------------------------------------------------------------

Saw = Callable[[str, bytes], None]
"""Is given a direction and octets."""

_watch: Callable[[str], Saw] | None = None
_numbers = count(1)


def watch(begin: Callable[[str], Saw] | None) -> None:
    """From now on ``begin`` is called with the name of each new engine, and what it gives with all its octets.

    Both are called by the engine's owner and must not wait. ``None`` ends the watching of new engines.
    """
    global _watch
    _watch = begin


class TracedEngine(Engine):
    """An engine whose octets are seen."""

    def __init__(self, *, server: bool, **settings: Any) -> None:
        super().__init__(server=server, **settings)
        assert _watch is not None
        self._saw = _watch(f"{'broker' if server else 'client'}-{next(_numbers)}")

    def receive(self, data: bytes) -> None:
        self._saw(IN, bytes(data))
        super().receive(data)

    def take_output(self) -> bytes:
        octets = super().take_output()
        if octets:
            self._saw(OUT, octets)
        return octets


def engine_kind() -> type[Engine]:
    """The class of new engines: the plain one where nobody watches."""
    return Engine if _watch is None else TracedEngine
