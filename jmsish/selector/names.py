"""Resolve selector identifiers to message headers and properties."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from jmsish.modes import DeliveryMode
from jmsish.selector.errors import ParseError
from jmsish.types import Decimal32
lazy from jmsish.message import Message


def delivery_mode_name(persistent: bool) -> str:
    """Return the value of ``JMSDeliveryMode`` in a selector."""
    return "PERSISTENT" if persistent else "NON_PERSISTENT"


# JMS 3.8.1.1: an unset JMSMessageID, JMSCorrelationID or JMSType is NULL. An unset timestamp is 0.
HEADERS: Mapping[str, Callable[[Message], Any]] = {
    "JMSCorrelationID": lambda message: message.jms_correlation_id,
    "JMSDeliveryMode": lambda message: delivery_mode_name(message.jms_delivery_mode == DeliveryMode.PERSISTENT),
    "JMSMessageID": lambda message: message.jms_message_id,
    "JMSPriority": lambda message: message.jms_priority,
    "JMSTimestamp": lambda message: message.jms_timestamp,
    "JMSType": lambda message: message.jms_type,
}
"""Getters for the headers that a selector may use."""


def check_name(name: str, position: int) -> None:
    """Raise ParseError if ``name`` is a header that selectors cannot use."""
    if name.startswith("JMS") and not name.startswith(("JMSX", "JMS_")) and name not in HEADERS:
        raise ParseError(
            f"{name} cannot be used in a selector; the selectable headers are {', '.join(HEADERS)}", position
        )


def look_up(message: Message, name: str) -> Any:
    """Return a header or property, or None if it is absent. Selectors do not convert between JMS types."""
    read = HEADERS.get(name)
    value = message.properties.get(name) if read is None else read(message)
    return float(value) if isinstance(value, Decimal32) else value
