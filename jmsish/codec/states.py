"""Delivery states, outcomes and errors (Part 3, 3.4; Part 4, 4.5).

All are immutable and are encoded once, at construction, so reusing one costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from jmsish.codec import (
    NULL,
    DecodeError,
    decode,
    encode,
    encode_boolean,
    encode_string,
    encode_symbol,
    encode_uint,
    encode_ulong,
)
from jmsish.codec.composites import (
    ULONG_MAX,
    composite,
    described_fields,
    encode_fields,
    number_field,
    optional_field,
    txn_composite,
    typed_field,
)
from jmsish.types import Described

__all__ = [
    "ACCEPTED",
    "MODIFIED_FAILED",
    "MODIFIED_FAILED_UNDELIVERABLE",
    "RELEASED",
    "Accepted",
    "AmqpError",
    "Declared",
    "DeliveryState",
    "Modified",
    "Received",
    "Rejected",
    "Released",
    "TransactionalState",
    "UnknownState",
    "decode_state",
    "to_error",
    "to_state",
]

_set = object.__setattr__


def _derived_field() -> Any:
    return field(init=False, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class AmqpError:
    """The AMQP error type (Part 2, 2.8.14)."""

    condition: str
    description: str | None = None
    info: Mapping[Any, Any] | None = None
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        encoded = composite(
            0x1D,
            encode_symbol(self.condition),
            NULL if self.description is None else encode_string(self.description),
            NULL if self.info is None else encode_fields(self.info),
        )
        _set(self, "encoded", encoded)

    def __str__(self) -> str:
        return f"{self.condition}: {self.description}" if self.description else self.condition

    def truncate(self, max_size: int) -> AmqpError:
        """Shorten the error to ``max_size`` encoded bytes by dropping its info, then the end of its description."""
        if len(self.encoded) <= max_size:
            return self
        text = (
            (self.description or "").encode()[: max(max_size - len(self.condition) - 16, 0)].decode("utf-8", "ignore")
        )
        return AmqpError(self.condition[: max_size - 16], text or None)


class DeliveryState:
    """Base class of delivery states."""

    __slots__ = ()
    encoded: bytes


@dataclass(frozen=True, slots=True)
class Accepted(DeliveryState):
    """The message was processed successfully."""

    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        _set(self, "encoded", b"\x00\x53\x24\x45")


@dataclass(frozen=True, slots=True)
class Released(DeliveryState):
    """The message was returned without a processing attempt."""

    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        _set(self, "encoded", b"\x00\x53\x26\x45")


@dataclass(frozen=True, slots=True)
class Rejected(DeliveryState):
    """The message is invalid and cannot be processed."""

    error: AmqpError | None = None
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        _set(self, "encoded", composite(0x25, NULL if self.error is None else self.error.encoded))


@dataclass(frozen=True, slots=True)
class Modified(DeliveryState):
    """The message was returned, with changes for the sender to apply."""

    delivery_failed: bool = False
    undeliverable_here: bool = False
    message_annotations: Mapping[Any, Any] | None = None
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        annotations = self.message_annotations
        encoded = composite(
            0x27,
            encode_boolean(True) if self.delivery_failed else NULL,
            encode_boolean(True) if self.undeliverable_here else NULL,
            NULL if annotations is None else encode_fields(annotations),
        )
        _set(self, "encoded", encoded)


@dataclass(frozen=True, slots=True)
class Received(DeliveryState):
    """The progress of a partial delivery. This is not a terminal outcome."""

    section_number: int
    section_offset: int
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        encoded = composite(0x23, encode_uint(self.section_number), encode_ulong(self.section_offset))
        _set(self, "encoded", encoded)


@dataclass(frozen=True, slots=True)
class Declared(DeliveryState):
    """The outcome of a successful declare, with the ID of the new transaction."""

    txn_id: bytes
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        _set(self, "encoded", txn_composite(0x33, self.txn_id))


@dataclass(frozen=True, slots=True)
class TransactionalState(DeliveryState):
    """The delivery, or its outcome, is part of a transaction."""

    txn_id: bytes
    outcome: DeliveryState | None = None
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        outcome = b"" if self.outcome is None else self.outcome.encoded
        _set(self, "encoded", txn_composite(0x34, self.txn_id, outcome))


@dataclass(frozen=True, slots=True)
class UnknownState(DeliveryState):
    """An unrecognized state, preserved for forwarding. ``descriptor`` is None if the value had none."""

    descriptor: Any
    value: Any
    encoded: bytes = _derived_field()

    def __post_init__(self) -> None:
        value = self.value if self.descriptor is None else Described(self.descriptor, self.value)
        _set(self, "encoded", encode(value))


ACCEPTED = Accepted()
RELEASED = Released()
MODIFIED_FAILED = Modified(delivery_failed=True)
MODIFIED_FAILED_UNDELIVERABLE = Modified(delivery_failed=True, undeliverable_here=True)


# Decoding


def to_error(value: Any) -> AmqpError | None:
    """Convert a decoded error field. Raise DecodeError if it is neither an error nor null."""
    if value is None:
        return None
    if not isinstance(value, Described) or value.descriptor not in (0x1D, "amqp:error:list"):
        raise DecodeError("the error field does not hold an AMQP error", 0)
    fields = described_fields(value, "error")
    condition = typed_field(fields, 0, str, "error.condition", mandatory=True)
    try:
        return AmqpError(
            str(condition), typed_field(fields, 1, str, "error.description"), typed_field(fields, 2, dict, "error.info")
        )
    except UnicodeEncodeError:
        raise DecodeError("the field error.condition is not a valid symbol", 0) from None


def _rejected(fields: list[Any]) -> DeliveryState:
    return Rejected(to_error(optional_field(fields, 0)))


def _modified(fields: list[Any]) -> DeliveryState:
    failed = typed_field(fields, 0, bool, "modified.delivery-failed")
    undeliverable = typed_field(fields, 1, bool, "modified.undeliverable-here")
    annotations = typed_field(fields, 2, dict, "modified.message-annotations")
    if failed and annotations is None:
        return MODIFIED_FAILED_UNDELIVERABLE if undeliverable else MODIFIED_FAILED
    return Modified(bool(failed), bool(undeliverable), annotations)


def _received(fields: list[Any]) -> DeliveryState:
    number = number_field(fields, 0, "received.section-number", mandatory=True)
    offset = number_field(fields, 1, "received.section-offset", ULONG_MAX, mandatory=True)
    return Received(number or 0, offset or 0)


def _transactional(fields: list[Any]) -> DeliveryState:
    txn_id = typed_field(fields, 0, bytes, "transactional-state.txn-id", mandatory=True)
    outcome = optional_field(fields, 1)
    return TransactionalState(txn_id, None if outcome is None else to_state(outcome))


def _declared(fields: list[Any]) -> DeliveryState:
    return Declared(typed_field(fields, 0, bytes, "declared.txn-id", mandatory=True))


# A symbolic descriptor means the same as its number (Part 1, 1.5).
_STATES: dict[Any, Callable[[list[Any]], DeliveryState]] = {
    0x23: _received,
    "amqp:received:list": _received,
    0x24: lambda fields: ACCEPTED,
    "amqp:accepted:list": lambda fields: ACCEPTED,
    0x25: _rejected,
    "amqp:rejected:list": _rejected,
    0x26: lambda fields: RELEASED,
    "amqp:released:list": lambda fields: RELEASED,
    0x27: _modified,
    "amqp:modified:list": _modified,
    0x33: _declared,
    "amqp:declared:list": _declared,
    0x34: _transactional,
    "amqp:transactional-state:list": _transactional,
}


def to_state(value: Any) -> DeliveryState:
    """Convert a decoded, non-null value to a delivery state."""
    if not isinstance(value, Described):
        return UnknownState(None, value)
    descriptor = value.descriptor
    build = _STATES.get(descriptor) if isinstance(descriptor, (int, str)) else None
    if build is None:
        return UnknownState(descriptor, value.value)
    return build(described_fields(value, "a delivery state"))


# Cached by encoding, because nearly every frame carries accepted or the current transaction's state.
_STATE_CACHE: dict[bytes, DeliveryState] = {}
_STATE_CACHE_SIZE = 512


def _match_txn_state(encoded: bytes) -> DeliveryState | None:
    """Decode ``Declared``, or a ``TransactionalState`` with no outcome or accepted, without the general decoder.

    These need a fast path because each new transaction ID misses ``_STATE_CACHE``. The state is guessed from a few
    bytes. Return None unless the guess encodes to exactly ``encoded``.
    """
    if len(encoded) < 8:
        return None
    txn_id = encoded[8 : 8 + encoded[7]]
    outcome = ACCEPTED if encoded[5] == 2 else None
    state = Declared(txn_id) if encoded[2] == 0x33 else TransactionalState(txn_id, outcome)
    return state if state.encoded == encoded else None


def decode_state(buf: bytes, pos: int) -> tuple[DeliveryState, int]:
    """Return the delivery state at ``pos`` and its end offset."""
    if buf[pos : pos + 4] == b"\x00\x53\x24\x45":
        return ACCEPTED, pos + 4
    code = buf[pos + 3]
    end = pos + 4 if code == 0x45 else pos + 5 + buf[pos + 4]
    if buf[pos + 1] != 0x53 or (code != 0x45 and code != 0xC0):
        value, end = decode(buf, pos)
        return to_state(value), end
    encoded = buf[pos:end]
    state = _STATE_CACHE.get(encoded)
    if state is None:
        state = _match_txn_state(encoded)
        if state is None:
            value, end = decode(buf, pos)
            state = to_state(value)
        if len(_STATE_CACHE) >= _STATE_CACHE_SIZE:
            _STATE_CACHE.clear()
        if len(encoded) <= 80:
            _STATE_CACHE[encoded] = state
    return state, end
