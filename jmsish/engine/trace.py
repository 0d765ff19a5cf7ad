"""Formats AMQP traffic as readable lines for the frame trace.

:class:`FrameReader` parses independently of the engine, so it also shows frames that the engine rejects, and it
never raises. SASL credentials and tokens sent to ``$cbs`` are hidden. Tracing costs nothing while it is off, because
only :class:`TracedEngine` contains the hooks.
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
from jmsish.engine.connection import Engine
from jmsish.types import Array, Described, Symbol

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

MAX_BINARY_SHOWN = 32
"""Longer binary values are abbreviated."""


def _descriptor_code(descriptor: Any) -> Any:
    """Return the numeric form of a known symbolic descriptor, or else the descriptor itself."""
    return _CODES.get(descriptor, descriptor) if isinstance(descriptor, str) else descriptor


def _type_name(descriptor: Any) -> str:
    """Return the name of a composite type, or its descriptor as text if it is unknown."""
    if isinstance(descriptor, int) and descriptor in _NAMES:
        return _NAMES[descriptor]
    return str(descriptor) if isinstance(descriptor, str) else hex(descriptor)


def _format_fields(code: int, fields: list[Any], *, secret: bool = False) -> str:
    """Format non-null fields as ``name=value``. With ``secret``, show only the size of binary values."""
    names = _FIELDS.get(code, ())
    shown = []
    for index, value in enumerate(fields):
        if value is None:
            continue
        name = names[index] if index < len(names) else f"field-{index}"
        if secret and isinstance(value, bytes):
            text = f"({len(value)} bytes, not shown)"
        else:
            text = _format_field(name, value)
        shown.append(f"{name}={text}")
    return " ".join(shown)


def _format_control(payload: bytes) -> str:
    """Format a transaction's declare or discharge message. Return an empty string for any other message."""
    if payload[:5] not in (b"\x00Sw\x00S", b"\x00Sw\x00\x80") or len(payload) > 256:
        return ""
    value = decode(payload, 3)[0]
    return (
        _format_value(value)
        if isinstance(value, Described) and _descriptor_code(value.descriptor) in (0x31, 0x32)
        else ""
    )


def _format_field(name: str, value: Any) -> str:
    if name == "role":
        return "receiver" if value else "sender"
    choices = _MODES.get(name, ())
    if choices and isinstance(value, int) and 0 <= value < len(choices):
        return choices[value]
    return _format_value(value)


def _format_value(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Symbol):
        return str(value)
    if isinstance(value, str):
        return '"' + value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
    if isinstance(value, bytes):
        suffix = f"…({len(value)} bytes)" if len(value) > MAX_BINARY_SHOWN else ""
        return f"0x{bytes(value[:MAX_BINARY_SHOWN]).hex()}{suffix}"
    if isinstance(value, Described):
        return _format_described(value)
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_format_value(key)}: {_format_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, (list, tuple, Array)):
        items: Iterable[Any] = value.items if isinstance(value, Array) else value
        return "[" + ", ".join(map(_format_value, items)) + "]"
    if isinstance(value, int):
        return str(int(value))
    return repr(float(value)) if isinstance(value, float) else repr(value)


def _format_described(value: Described) -> str:
    fields, code = value.value, _descriptor_code(value.descriptor)
    name = _type_name(code)
    if not isinstance(fields, list):
        return f"{name}({_format_value(fields)})"
    inside = _format_fields(code, fields) if code in _NAMES else ", ".join(map(_format_value, fields))
    return f"{name}({inside})" if inside else name


OUT, IN = "->", "<-"
"""Directions, from the local point of view."""

MAX_FRAME_SIZE = 1 << 28
"""A frame header that announces more bytes means that the data is not AMQP, and parsing stops."""

_read_header = Struct(">IBBH").unpack_from
_ATTACH, _TRANSFER, _DETACH = 0x12, 0x14, 0x16
_SECRET = frozenset((0x41, 0x42, 0x43, 0x44))
"""SASL frames that may contain credentials: all except sasl-mechanisms."""


@dataclass(frozen=True, slots=True)
class FrameLine:
    """One traced frame. ``channel`` is None for protocol headers and SASL frames."""

    channel: int | None
    performative: str
    fields: str
    raw: bytes
    """The original bytes, cut off before any secret."""

    def __str__(self) -> str:
        channel = "" if self.channel is None else f"ch {self.channel} "
        return f"{channel}{self.performative} {self.fields}".rstrip()


class FrameReader:
    """Reads the frames of one direction."""

    def __init__(self) -> None:
        self._buffer = b""
        self._out_of_sync = False
        self._secret_links: set[tuple[int, int]] = set()

    def feed(self, data: bytes) -> Iterator[FrameLine]:
        """Yield a line for each frame that ``data`` completes."""
        data = self._buffer + data
        pos = 0
        while not self._out_of_sync and len(data) - pos >= 8:
            if data[pos : pos + 4] == b"AMQP":
                end = pos + 8
                yield FrameLine(None, "header", _header_name(data[pos:end]), data[pos:end])
            else:
                size = _read_header(data, pos)[0]
                if not 8 <= size <= MAX_FRAME_SIZE:
                    self._out_of_sync = True
                    text = f"{len(data) - pos} bytes of non-AMQP data ({name_foreign_protocol(data[pos : pos + 8])})"
                    yield FrameLine(None, "unreadable:", text, data[pos : pos + 64])
                    break
                end = pos + size
                if end > len(data):
                    break
                yield self._read(data[pos:end])
            pos = end
        self._buffer = b"" if self._out_of_sync else data[pos:]

    def _read(self, frame: bytes) -> FrameLine:
        size, offset, frame_type, channel = _read_header(frame, 0)
        if frame_type == 0 and size == offset * 4:
            return FrameLine(channel, "empty", "", frame)
        try:
            described, end = decode(frame, offset * 4)
            code, fields = _descriptor_code(described.descriptor), described.value
            name = _type_name(code)
            if frame_type == 1:
                shown = frame[: offset * 4] if code in _SECRET else frame
                return FrameLine(None, name, _format_fields(code, fields, secret=code in _SECRET), shown)
            text = _format_fields(code, fields)
            if code == _TRANSFER:
                hidden = (channel, fields[0]) in self._secret_links
                text += _format_payload(frame[end:], hidden)
                return FrameLine(channel, name, text, frame[:end] if hidden else frame)
            self._track_link(channel, code, fields)
            return FrameLine(channel, name, text, frame)
        except (DecodeError, IndexError, AttributeError, TypeError, ValueError, StructError) as error:
            return FrameLine(channel, "unreadable:", f"a frame of {size} bytes: {error}", frame)

    def _track_link(self, channel: int, code: int, fields: list[Any]) -> None:
        """Track the links that send to ``$cbs``, because their payloads are tokens."""
        if code == _ATTACH:
            target = fields[6] if len(fields) > 6 else None
            address = target.value[0] if isinstance(target, Described) and target.value else None
            if not fields[2] and isinstance(address, str) and address.endswith("$cbs"):
                self._secret_links.add((channel, fields[1]))
        elif code == _DETACH:
            self._secret_links.discard((channel, fields[0]))


def _header_name(header: bytes) -> str:
    known = {AMQP_HEADER: "AMQP 1.0", SASL_HEADER: "AMQP 1.0 with SASL"}
    return known.get(header) or name_foreign_protocol(header)


def _format_payload(payload: bytes, hidden: bool) -> str:
    if hidden:
        return f" payload=({len(payload)} bytes, not shown)"
    control = _format_control(payload)
    return f" payload=({len(payload)} bytes{', ' + control if control else ''})"


Tracer = Callable[[str, bytes], None]
"""Called with a direction and the bytes transferred."""

_tracer_factory: Callable[[str], Tracer] | None = None
_numbers = count(1)


def set_tracer_factory(factory: Callable[[str], Tracer] | None) -> None:
    """Trace engines created from now on, or stop doing so if ``factory`` is None.

    ``factory`` receives each engine's name and returns its tracer. Both run on the engine's thread and must not
    block.
    """
    global _tracer_factory
    _tracer_factory = factory


class TracedEngine(Engine):
    """An engine that passes its input and output to a tracer."""

    def __init__(self, *, server: bool, **settings: Any) -> None:
        super().__init__(server=server, **settings)
        assert _tracer_factory is not None
        self._tracer = _tracer_factory(f"{'broker' if server else 'client'}-{next(_numbers)}")

    def receive(self, data: bytes) -> None:
        self._tracer(IN, bytes(data))
        super().receive(data)

    def take_output(self) -> bytes:
        data = super().take_output()
        if data:
            self._tracer(OUT, data)
        return data


def engine_class() -> type[Engine]:
    """Return the class for new engines, depending on whether tracing is on."""
    return Engine if _tracer_factory is None else TracedEngine
