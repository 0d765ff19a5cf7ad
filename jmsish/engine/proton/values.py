"""Copies termini, errors and delivery states into Proton's objects.

Each function returns False if Proton cannot hold the value exactly. The caller then patches that field into the frame.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from jmsish.codec import encode_symbols
from jmsish.codec.composites import encode_fields
from jmsish.codec.states import (
    Accepted,
    AmqpError,
    Declared,
    DeliveryState,
    Modified,
    Received,
    Rejected,
    Released,
    TransactionalState,
)
from jmsish.codec.termini import UNSETTLED_STATE, Coordinator, Source, Target, Terminus
from jmsish.engine.proton import bindings as pn
from jmsish.engine.proton.bindings import Pointer
from jmsish.types import Described

# Proton's enumerations.
_SOURCE, _TARGET, _COORDINATOR = 1, 2, 3
_EXPIRY_POLICIES = {"link-detach": 0, "session-end": 1, "connection-close": 2, "never": 3}
_DISTRIBUTION_MODES = {None: 0, "copy": 1, "move": 2}

_MAX_DATA_SIZE = 16 * 1024  # Well below the 65,535 nodes that a pn_data_t can hold.


def set_text(setter: Callable[[Pointer, bytes], object], target: Pointer, text: str | None) -> bool:
    """Set a C string, unless a NUL would truncate it."""
    if text is not None:
        if "\0" in text:
            return False
        setter(target, text.encode())
    return True


def set_symbols(data: Pointer, symbols: Sequence[str] | None) -> bool:
    return not symbols or _set_data(data, encode_symbols(symbols))


def set_map(data: Pointer, fields: Mapping[Any, Any] | None) -> bool:
    """Set a map of simple values. Nested ones, which a peer may have chosen, are kept away from Proton's codec."""
    pn.data_clear(data)
    if fields is None:
        return True
    return all(map(_is_simple, (*fields, *fields.values()))) and _set_data(data, encode_fields(fields))


def _is_simple(value: object) -> bool:
    if isinstance(value, Described):
        return isinstance(value.descriptor, (int, str)) and isinstance(value.value, (int, str))
    return value is None or isinstance(value, (int, str, bytes))


def _set_data(data: Pointer, encoded: bytes) -> bool:
    pn.data_clear(data)
    if len(encoded) <= _MAX_DATA_SIZE and pn.data_decode(data, encoded, len(encoded)) == len(encoded):
        return True
    pn.data_clear(data)
    return False


def set_error(condition: Pointer, error: AmqpError | None) -> bool:
    pn.condition_clear(condition)
    return error is None or (
        set_text(pn.condition_set_name, condition, error.condition)
        and set_text(pn.condition_set_description, condition, error.description)
        and set_map(pn.condition_info(condition), error.info)
    )


def set_source(terminus: Pointer, source: Terminus | None) -> bool:
    """Set all fields of a source except default-outcome, which Proton lacks."""
    if not isinstance(source, Source) or source.distribution_mode not in _DISTRIBUTION_MODES:
        pn.terminus_set_type(terminus, 0)
        return source is None
    pn.terminus_set_type(terminus, _SOURCE)
    pn.terminus_set_distribution_mode(terminus, _DISTRIBUTION_MODES[source.distribution_mode])
    return (
        _set_common_fields(terminus, source)
        and set_map(pn.terminus_filter(terminus), source.filter)
        and set_symbols(pn.terminus_outcomes(terminus), source.outcomes)
    )


def set_target(terminus: Pointer, target: Terminus | None) -> bool:
    if isinstance(target, Target):
        pn.terminus_set_type(terminus, _TARGET)
        return _set_common_fields(terminus, target)
    if isinstance(target, Coordinator):
        pn.terminus_set_type(terminus, _COORDINATOR)
        return set_symbols(pn.terminus_capabilities(terminus), target.capabilities)
    pn.terminus_set_type(terminus, 0)
    return target is None


def _set_common_fields(terminus: Pointer, value: Source | Target) -> bool:
    if value.expiry_policy not in _EXPIRY_POLICIES or value.durable > UNSETTLED_STATE:
        return False
    if value.expiry_policy != "session-end":
        pn.terminus_set_expiry_policy(terminus, _EXPIRY_POLICIES[value.expiry_policy])
    pn.terminus_set_durability(terminus, value.durable)
    pn.terminus_set_timeout(terminus, value.timeout)
    pn.terminus_set_dynamic(terminus, value.dynamic)
    return (
        set_text(pn.terminus_set_address, terminus, value.address)
        and set_map(pn.terminus_properties(terminus), value.dynamic_node_properties)
        and set_symbols(pn.terminus_capabilities(terminus), value.capabilities)
    )


def set_state(delivery: Pointer, state: DeliveryState | None) -> bool:
    """Update a delivery's local state."""
    if state is None:
        pn.delivery_update(delivery, 0)
        return True
    exact = isinstance(state, (Accepted, Released)) or _set_state_fields(pn.delivery_local(delivery), state)
    pn.delivery_update(delivery, state.encoded[2] if exact else 0)  # The descriptor code is Proton's state type.
    return exact


def _set_state_fields(disposition: Pointer, state: DeliveryState) -> bool:
    if isinstance(state, Declared) or (isinstance(state, TransactionalState) and _is_flat(state.outcome)):
        return _set_data(pn.disposition_data(disposition), state.encoded[3:])
    if isinstance(state, Modified):
        pn.disposition_set_failed(disposition, state.delivery_failed)
        pn.disposition_set_undeliverable(disposition, state.undeliverable_here)
        return set_map(pn.disposition_annotations(disposition), state.message_annotations)
    if isinstance(state, Rejected):
        return set_error(pn.disposition_condition(disposition), state.error)
    if isinstance(state, Received):
        pn.disposition_set_section_number(disposition, state.section_number)
        pn.disposition_set_section_offset(disposition, state.section_offset)
        return True
    return False


def _is_flat(outcome: DeliveryState | None) -> bool:
    if isinstance(outcome, Modified):
        return outcome.message_annotations is None
    return outcome is None or isinstance(outcome, (Accepted, Released))
