"""Encodes and validates performatives (Part 2, 2.7).

The ``encode_*`` functions return a frame body. The ``read_*`` functions convert a received field list, and raise
:class:`~jmsish.codec.DecodeError` if a field has the wrong type or a mandatory one is missing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Any, NamedTuple

from jmsish.codec import (
    NULL,
    TRUE,
    DecodeError,
    decode,
    encode_boolean,
    encode_map,
    encode_string,
    encode_symbols,
    encode_ubyte,
    encode_uint,
    encode_ulong,
    encode_ushort,
)
from jmsish.codec.composites import (
    UINT_MAX,
    ULONG_MAX,
    composite,
    encode_fields,
    number_field,
    optional_field,
    symbols_field,
    typed_field,
)
from jmsish.codec.frames import read_fields
from jmsish.codec.states import AmqpError, DeliveryState, to_error
from jmsish.codec.termini import Terminus, to_terminus
from jmsish.types import Symbol

OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)

NAMES = {
    OPEN: "open", BEGIN: "begin", ATTACH: "attach", FLOW: "flow", TRANSFER: "transfer", DISPOSITION: "disposition",
    DETACH: "detach", END: "end", CLOSE: "close",
}  # fmt: skip

SYMBOLS = {f"amqp:{name}:list": code for code, name in NAMES.items()}
"""The numeric descriptor of each performative, by its symbolic descriptor. A peer may send either (Part 1, 1.5)."""


def performative_code(descriptor: Any) -> int:
    """Return the numeric form of a descriptor, or -1 if it has none."""
    if isinstance(descriptor, str):
        return SYMBOLS.get(descriptor, -1)
    return descriptor if isinstance(descriptor, int) else -1


@dataclass(frozen=True, slots=True)
class Open:
    """The fields of an open frame."""

    container_id: str
    hostname: str | None = None
    max_frame_size: int = UINT_MAX
    channel_max: int = 0xFFFF
    idle_time_out: int | None = None
    offered_capabilities: tuple[str, ...] = ()
    desired_capabilities: tuple[str, ...] = ()
    properties: Mapping[Any, Any] | None = None


@dataclass(frozen=True, slots=True)
class Begin:
    """The fields of a begin frame."""

    remote_channel: int | None
    next_outgoing_id: int
    incoming_window: int
    outgoing_window: int
    handle_max: int = UINT_MAX

    def encode(self) -> bytes:
        return composite(
            BEGIN,
            NULL if self.remote_channel is None else encode_ushort(self.remote_channel),
            encode_uint(self.next_outgoing_id),
            encode_uint(self.incoming_window),
            encode_uint(self.outgoing_window),
            encode_uint(self.handle_max),
        )


@dataclass(frozen=True, slots=True)
class Attach:
    """The fields of an attach frame."""

    name: str
    handle: int
    is_receiver: bool
    snd_settle_mode: int
    rcv_settle_mode: int
    source: Terminus | None
    target: Terminus | None
    unsettled: Mapping[Any, Any] | None
    incomplete_unsettled: bool
    initial_delivery_count: int | None
    max_message_size: int
    offered_capabilities: tuple[str, ...]
    desired_capabilities: tuple[str, ...]
    properties: Mapping[Any, Any] | None


# A flow that only grants credit is written as seven full-width uints, which are quick to encode and to decode.
_NO_OPTIONS = ((None, None, None, None), (None, False, None, None))  # available, drain, echo and properties
_CREDIT_LIST = b"\xc0\x24\x07"
_CREDIT_FORMAT = b"\x00\x53\x13" + _CREDIT_LIST + b"\x70%b" * 7
_CREDIT_FIELDS = Struct(">3x" + "xI" * 7)
_pack_uint = Struct(">I").pack


def read_flow(buf: bytes, pos: int, end: int) -> list[Any]:
    """Return the validated fields of the flow in ``buf[pos:end]``, in the order of :class:`Flow`."""
    if end - pos == _CREDIT_FIELDS.size and buf.startswith(_CREDIT_LIST, pos) and buf[pos + 3 : end : 5] == b"\x70" * 7:
        return [*_CREDIT_FIELDS.unpack_from(buf, pos), None, None, None, None]
    fields, pos = read_fields(buf, pos, end)
    if pos != end:
        raise DecodeError("unexpected bytes after the fields of flow", pos)
    return check_fields(fields, FLOW_FIELDS, "flow")


class Flow(NamedTuple):
    """The fields of a flow frame."""

    next_incoming_id: int | None
    incoming_window: int
    next_outgoing_id: int
    outgoing_window: int
    handle: int | None = None
    delivery_count: int | None = None
    link_credit: int | None = None
    available: int | None = None
    drain: bool | None = None
    echo: bool | None = None
    properties: Mapping[Any, Any] | None = None

    def encode(self) -> bytes:
        if self[7:] in _NO_OPTIONS and None not in self[:7]:
            return _CREDIT_FORMAT % tuple(map(_pack_uint, self[:7]))
        return composite(FLOW, *self.encoded_fields())

    def encoded_fields(self) -> tuple[bytes, ...]:
        return (
            *[NULL if number is None else encode_uint(number) for number in self[:8]],
            TRUE if self.drain else NULL,
            NULL if self.echo is None else encode_boolean(self.echo),
            _properties(self.properties),
        )


def _properties(properties: Mapping[Any, Any] | None) -> bytes:
    return NULL if properties is None else encode_fields(properties)


def encode_open(
    container_id: str,
    *,
    hostname: str | None,
    max_frame_size: int,
    channel_max: int,
    idle_time_out: int | None,
    offered_capabilities: Sequence[str],
    desired_capabilities: Sequence[str],
    properties: Mapping[Any, Any] | None,
) -> bytes:
    return composite(
        OPEN,
        encode_string(container_id),
        NULL if hostname is None else encode_string(hostname),
        encode_uint(max_frame_size),
        encode_ushort(channel_max),
        NULL if idle_time_out is None else encode_uint(idle_time_out),
        NULL,
        NULL,
        encode_symbols(offered_capabilities),
        encode_symbols(desired_capabilities),
        _properties(properties),
    )


def encode_attach(
    *,
    name: str,
    handle: int,
    is_receiver: bool,
    snd_settle_mode: int,
    rcv_settle_mode: int,
    source: bytes,
    target: bytes,
    unsettled: Mapping[Any, Any] | None,
    initial_delivery_count: int | None,
    max_message_size: int,
    offered_capabilities: Sequence[str],
    desired_capabilities: Sequence[str],
    properties: Mapping[Any, Any] | None,
) -> bytes:
    """Encode an attach. ``source`` and ``target`` are already encoded."""
    return composite(
        ATTACH,
        encode_string(name),
        encode_uint(handle),
        encode_boolean(is_receiver),
        encode_ubyte(snd_settle_mode),
        encode_ubyte(rcv_settle_mode),
        source,
        target,
        # An empty map means that nothing is unsettled; null means that this is unknown (Part 2, 2.7.3).
        NULL if unsettled is None else encode_map(()),
        NULL,
        NULL if initial_delivery_count is None else encode_uint(initial_delivery_count),
        encode_ulong(max_message_size) if max_message_size else NULL,
        encode_symbols(offered_capabilities),
        encode_symbols(desired_capabilities),
        _properties(properties),
    )


def encode_disposition(is_receiver: bool, first: int, last: int, settled: bool, state: bytes | None) -> bytes:
    return composite(
        DISPOSITION,
        encode_boolean(is_receiver),
        encode_uint(first),
        # `last` is optional if it equals `first`, but is always written: some protocol test suites compare the two.
        encode_uint(last),
        encode_boolean(settled),
        NULL if state is None else state,
    )


def encode_detach(handle: int, closed: bool, error: AmqpError | None) -> bytes:
    return composite(DETACH, encode_uint(handle), TRUE if closed else NULL, NULL if error is None else error.encoded)


def encode_end(error: AmqpError | None) -> bytes:
    return composite(END, NULL if error is None else error.encoded)


def encode_close(error: AmqpError | None) -> bytes:
    return composite(CLOSE, NULL if error is None else error.encoded)


# The name, type and mandatory flag of each field, for the performatives that `frames.read_fields` parses.
FLOW_FIELDS = (
    ("next-incoming-id", int, False),
    ("incoming-window", int, True),
    ("next-outgoing-id", int, True),
    ("outgoing-window", int, True),
    ("handle", int, False),
    ("delivery-count", int, False),
    ("link-credit", int, False),
    ("available", int, False),
    ("drain", bool, False),
    ("echo", bool, False),
    ("properties", dict, False),
)
TRANSFER_FIELDS = (
    ("handle", int, True),
    ("delivery-id", int, False),
    ("delivery-tag", bytes, False),
    ("message-format", int, False),
    ("settled", bool, False),
    ("more", bool, False),
    ("rcv-settle-mode", int, False),
    ("state", DeliveryState, False),
    ("resume", bool, False),
    ("aborted", bool, False),
    ("batchable", bool, False),
)
DISPOSITION_FIELDS = (
    ("role", bool, True),
    ("first", int, True),
    ("last", int, False),
    ("settled", bool, False),
    ("state", DeliveryState, False),
    ("batchable", bool, False),
)


def check_fields(fields: list[Any], schema: tuple[tuple[str, type, bool], ...], name: str) -> list[Any]:
    """Validate ``fields`` against a schema, pad the list in place with None, and return it."""
    if len(fields) > len(schema):
        raise DecodeError(f"{name} has {len(schema)} fields, not {len(fields)}", 0)
    fields.extend([None] * (len(schema) - len(fields)))
    for value, (field, expected, mandatory) in zip(fields, schema):  # noqa: B905 - padded above
        if value is None:
            if mandatory:
                raise DecodeError(f"the mandatory field {name}.{field} is missing", 0)
        elif type(value) is not expected and not (expected is DeliveryState and isinstance(value, DeliveryState)):
            raise DecodeError(f"the field {name}.{field} cannot be a {type(value).__name__}", 0)
    return fields


def decode_list(buf: bytes, pos: int, end: int, name: str) -> list[Any]:
    """Decode the field list of a performative that has no payload."""
    fields, pos = decode(buf[:end], pos)
    if not isinstance(fields, list):
        raise DecodeError(f"the body of {name} is not a list", pos)
    if pos != end:
        raise DecodeError(f"{end - pos} unexpected bytes after the fields of {name}", pos)
    return fields


def _or_default(value: int | None, default: int) -> int:
    return default if value is None else value


def _required_number(fields: list[Any], index: int, name: str, limit: int = UINT_MAX) -> int:
    return _or_default(number_field(fields, index, name, limit, mandatory=True), 0)


def _text(fields: list[Any], index: int, name: str, mandatory: bool = False) -> str | None:
    value = typed_field(fields, index, str, name, mandatory)
    return None if value is None else str(value)


def _map(fields: list[Any], index: int, name: str) -> Mapping[Any, Any] | None:
    value: Mapping[Any, Any] | None = typed_field(fields, index, dict, name)
    return value


def read_open(fields: list[Any]) -> Open:
    return Open(
        container_id=_text(fields, 0, "open.container-id", mandatory=True) or "",
        hostname=_text(fields, 1, "open.hostname"),
        max_frame_size=_or_default(number_field(fields, 2, "open.max-frame-size"), UINT_MAX),
        channel_max=_or_default(number_field(fields, 3, "open.channel-max", 0xFFFF), 0xFFFF),
        idle_time_out=number_field(fields, 4, "open.idle-time-out"),
        offered_capabilities=symbols_field(fields, 7, "open.offered-capabilities"),
        desired_capabilities=symbols_field(fields, 8, "open.desired-capabilities"),
        properties=_map(fields, 9, "open.properties"),
    )


def read_begin(fields: list[Any]) -> Begin:
    return Begin(
        remote_channel=number_field(fields, 0, "begin.remote-channel", 0xFFFF),
        next_outgoing_id=_required_number(fields, 1, "begin.next-outgoing-id"),
        incoming_window=_required_number(fields, 2, "begin.incoming-window"),
        outgoing_window=_required_number(fields, 3, "begin.outgoing-window"),
        handle_max=_or_default(number_field(fields, 4, "begin.handle-max"), UINT_MAX),
    )


def read_attach(fields: list[Any]) -> Attach:
    name = _text(fields, 0, "attach.name", mandatory=True) or ""
    if isinstance(fields[0], Symbol):
        raise DecodeError("the field attach.name cannot be a Symbol", 0)
    return Attach(
        name=name,
        handle=_required_number(fields, 1, "attach.handle"),
        is_receiver=typed_field(fields, 2, bool, "attach.role", mandatory=True),
        snd_settle_mode=_or_default(number_field(fields, 3, "attach.snd-settle-mode", 2), 2),
        rcv_settle_mode=_or_default(number_field(fields, 4, "attach.rcv-settle-mode", 1), 0),
        source=to_terminus(optional_field(fields, 5)),
        target=to_terminus(optional_field(fields, 6)),
        unsettled=_map(fields, 7, "attach.unsettled"),
        incomplete_unsettled=bool(typed_field(fields, 8, bool, "attach.incomplete-unsettled")),
        initial_delivery_count=number_field(fields, 9, "attach.initial-delivery-count"),
        max_message_size=_or_default(number_field(fields, 10, "attach.max-message-size", ULONG_MAX), 0),
        offered_capabilities=symbols_field(fields, 11, "attach.offered-capabilities"),
        desired_capabilities=symbols_field(fields, 12, "attach.desired-capabilities"),
        properties=_map(fields, 13, "attach.properties"),
    )


def read_detach(fields: list[Any]) -> tuple[int, bool, AmqpError | None]:
    """Return the handle, closed flag and error of a detach."""
    handle = _required_number(fields, 0, "detach.handle")
    closed = bool(typed_field(fields, 1, bool, "detach.closed"))
    return handle, closed, to_error(optional_field(fields, 2))


def read_error(fields: list[Any]) -> AmqpError | None:
    """Return the error of an end or close."""
    return to_error(optional_field(fields, 0))
