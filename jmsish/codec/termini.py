"""Sources, targets and coordinators: the two ends of a link (Part 3, 3.5; Part 4, 4.5.1)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from jmsish.codec import NULL, TRUE, encode, encode_string, encode_symbol, encode_symbols, encode_uint
from jmsish.codec.composites import (
    composite,
    described_fields,
    encode_fields,
    number_field,
    optional_field,
    symbols_field,
    typed_field,
)
from jmsish.codec.states import DeliveryState, to_state
from jmsish.types import Described, Symbol

__all__ = ["Coordinator", "Source", "Target", "Terminus", "to_terminus"]

NONE, CONFIGURATION, UNSETTLED_STATE = 0, 1, 2
"""Terminus durability (Part 3, 3.5.5)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The terminus that a link's messages come from."""

    address: str | None = None
    durable: int = NONE
    expiry_policy: str = "session-end"
    timeout: int = 0
    dynamic: bool = False
    dynamic_node_properties: Mapping[Any, Any] | None = None
    distribution_mode: str | None = None
    filter: Mapping[Any, Any] | None = None
    default_outcome: DeliveryState | None = None
    outcomes: tuple[str, ...] | None = None
    capabilities: tuple[str, ...] = ()

    @property
    def encoded(self) -> bytes:
        return composite(
            0x28,
            *_common_fields(self),
            NULL if self.distribution_mode is None else encode_symbol(self.distribution_mode),
            NULL if self.filter is None else encode_fields(self.filter),
            NULL if self.default_outcome is None else self.default_outcome.encoded,
            NULL if self.outcomes is None else encode_symbols(self.outcomes),
            encode_symbols(self.capabilities),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The terminus that a link's messages go to."""

    address: str | None = None
    durable: int = NONE
    expiry_policy: str = "session-end"
    timeout: int = 0
    dynamic: bool = False
    dynamic_node_properties: Mapping[Any, Any] | None = None
    capabilities: tuple[str, ...] = ()

    @property
    def encoded(self) -> bytes:
        return composite(0x29, *_common_fields(self), encode_symbols(self.capabilities))


@dataclass(frozen=True, slots=True)
class Coordinator:
    """The target of a transaction controller's link."""

    capabilities: tuple[str, ...] = ()

    @property
    def encoded(self) -> bytes:
        return composite(0x30, encode_symbols(self.capabilities))


@dataclass(frozen=True, slots=True)
class UnknownTerminus:
    """A source or target of an unknown type, kept as it was decoded. ``descriptor`` is None if it had none."""

    descriptor: Any
    value: Any

    @property
    def encoded(self) -> bytes:
        return encode(self.value if self.descriptor is None else Described(self.descriptor, self.value))


Terminus = Source | Target | Coordinator | UnknownTerminus


def _common_fields(terminus: Source | Target) -> tuple[bytes, ...]:
    """Encode the fields common to sources and targets, using null for defaults."""
    properties = terminus.dynamic_node_properties
    policy = terminus.expiry_policy
    return (
        NULL if terminus.address is None else encode_string(terminus.address),
        encode_uint(terminus.durable) if terminus.durable else NULL,
        NULL if policy == "session-end" else encode_symbol(policy),
        encode_uint(terminus.timeout) if terminus.timeout else NULL,
        TRUE if terminus.dynamic else NULL,
        NULL if properties is None else encode_fields(properties),
    )


def _read_common_fields(fields: list[Any], name: str) -> dict[str, Any]:
    address = typed_field(fields, 0, str, f"{name}.address")
    durable = number_field(fields, 1, f"{name}.durable")
    policy = typed_field(fields, 2, Symbol, f"{name}.expiry-policy")
    timeout = number_field(fields, 3, f"{name}.timeout")
    return {
        "address": None if address is None else str(address),
        "durable": durable or 0,
        "expiry_policy": "session-end" if policy is None else str(policy),
        "timeout": timeout or 0,
        "dynamic": bool(typed_field(fields, 4, bool, f"{name}.dynamic")),
        "dynamic_node_properties": typed_field(fields, 5, dict, f"{name}.dynamic-node-properties"),
    }


def _read_source(fields: list[Any]) -> Source:
    mode = typed_field(fields, 6, Symbol, "source.distribution-mode")
    outcome, outcomes = optional_field(fields, 8), optional_field(fields, 9)
    return Source(
        **_read_common_fields(fields, "source"),
        distribution_mode=None if mode is None else str(mode),
        filter=typed_field(fields, 7, dict, "source.filter"),
        default_outcome=None if outcome is None else to_state(outcome),
        outcomes=None if outcomes is None else symbols_field(fields, 9, "source.outcomes"),
        capabilities=symbols_field(fields, 10, "source.capabilities"),
    )


def _read_target(fields: list[Any]) -> Target:
    return Target(**_read_common_fields(fields, "target"), capabilities=symbols_field(fields, 6, "target.capabilities"))


def _read_coordinator(fields: list[Any]) -> Coordinator:
    return Coordinator(symbols_field(fields, 0, "coordinator.capabilities"))


_TERMINI: dict[Any, Any] = {
    0x28: _read_source,
    "amqp:source:list": _read_source,
    0x29: _read_target,
    "amqp:target:list": _read_target,
    0x30: _read_coordinator,
    "amqp:coordinator:list": _read_coordinator,
}


def to_terminus(value: Any) -> Terminus | None:
    """Convert a decoded source or target field."""
    if value is None:
        return None
    if not isinstance(value, Described):
        return UnknownTerminus(None, value)
    build = _TERMINI.get(value.descriptor) if isinstance(value.descriptor, (int, str)) else None
    if build is None:
        return UnknownTerminus(value.descriptor, value.value)
    terminus: Terminus = build(described_fields(value, "a terminus"))
    return terminus
