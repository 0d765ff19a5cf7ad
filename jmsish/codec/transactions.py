"""Transaction control messages: declare and discharge (Part 4)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from jmsish.codec import FALSE, NULL, TRUE, DecodeError, decode, encode
from jmsish.codec.composites import composite, described_fields, optional_field, txn_composite, typed_field
from jmsish.message.fields import AMQP_SEQUENCE, AMQP_VALUE, DATA, SECTION_CODES
from jmsish.types import Described


@dataclass(frozen=True)
class Declare:
    """The body of a control message that begins a transaction."""

    global_id: Any = None


@dataclass(frozen=True)
class Discharge:
    """The body of a control message that commits a transaction, or rolls it back if ``fail`` is set."""

    txn_id: bytes
    fail: bool = False


_VALUE_DESCRIPTOR = b"\x00\x53\x77"


def encode_control(command: Declare | Discharge) -> bytes:
    """Encode a control message as a single amqp-value section (Part 4, 4.2 and 4.3)."""
    if isinstance(command, Declare):
        global_id = NULL if command.global_id is None else encode(command.global_id)
        return _VALUE_DESCRIPTOR + composite(0x31, global_id)
    return encode_discharge(command.txn_id, command.fail)


def encode_discharge(txn_id: bytes, fail: bool) -> bytes:
    return _VALUE_DESCRIPTOR + txn_composite(0x32, txn_id, TRUE if fail else FALSE)


_DECLARE = Declare()
ENCODED_DECLARE = encode_control(_DECLARE)

CONTROL_LIMIT = 1 << 16
"""Largest control message in bytes, which bounds decoding time. A typical one is under 100."""


def decode_control(payload: bytes) -> Declare | Discharge:
    """Decode a control message, ignoring sections other than the body. Raise DecodeError if it is invalid."""
    # Fast path: a declare or a commit in the most compact encoding.
    if payload == ENCODED_DECLARE:
        return _DECLARE
    if len(payload) < 0x100 and payload == encode_discharge(txn_id := bytes(payload[11:-1]), False):
        return Discharge(txn_id)
    pos, bodies = 0, []
    if len(payload) > CONTROL_LIMIT:
        raise DecodeError(f"control message of {len(payload)} bytes exceeds the limit of {CONTROL_LIMIT}", 0)
    while pos < len(payload):
        section, pos = decode(payload, pos)
        if not isinstance(section, Described) or not isinstance(section.descriptor, (int, str)):
            raise DecodeError("control message contains a value that is not a section", pos)
        code = SECTION_CODES.get(section.descriptor) if isinstance(section.descriptor, str) else section.descriptor
        if code not in SECTION_CODES.values():
            raise DecodeError(f"control message contains the unknown section {section.descriptor!r}", pos)
        if code in (DATA, AMQP_SEQUENCE):
            raise DecodeError("the body of a control message must be one amqp-value section", pos)
        if code == AMQP_VALUE:
            bodies.append(section.value)
    if len(bodies) != 1:
        raise DecodeError(f"control message has {len(bodies)} amqp-value sections, expected 1", pos)
    return _read_control(bodies[0])


def _read_control(body: Any) -> Declare | Discharge:
    if isinstance(body, Described):
        if body.descriptor in (0x31, "amqp:declare:list"):
            return Declare(optional_field(described_fields(body, "declare"), 0))
        if body.descriptor in (0x32, "amqp:discharge:list"):
            fields = described_fields(body, "discharge")
            txn_id = typed_field(fields, 0, bytes, "discharge.txn-id", mandatory=True)
            return Discharge(txn_id, bool(typed_field(fields, 1, bool, "discharge.fail")))
    raise DecodeError("control message is neither a declare nor a discharge", 0)
