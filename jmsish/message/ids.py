"""Convert message and correlation IDs between their AMQP types and JMS strings.

A prefix records the AMQP type, so the conversion is reversible: ``ID:AMQP_UUID:``, ``ID:AMQP_ULONG:``,
``ID:AMQP_BINARY:`` (hexadecimal), ``ID:AMQP_NO_PREFIX:`` (a string that does not start with ``ID:``) and
``ID:AMQP_STRING:`` (a string that starts with one of these prefixes).
"""

from __future__ import annotations

import re
from typing import Any
from uuid import UUID

from jmsish.errors import MessageFormatError
from jmsish.types import ULong

TYPED_ID_PREFIX = "ID:AMQP_"
"""A JMS string that does not start with this is sent as it is."""

_TYPE_PREFIX = re.compile(r"ID:AMQP_(UUID|ULONG|BINARY|NO_PREFIX|STRING):", re.ASCII)
_UUID_TEXT = re.compile(r"[0-9a-fA-F]{8}-(?:[0-9a-fA-F]{4}-){3}[0-9a-fA-F]{12}")
_HEX_TEXT = re.compile(r"(?:[0-9a-fA-F]{2})*")
_DECIMAL_TEXT = re.compile(r"[0-9]{1,20}")


def normalize_id(value: object) -> str | UUID | ULong | bytes | None:
    """Convert a received ID to a type that AMQP 3.2.4 allows, so that a reply or forwarded copy is valid.

    Any non-negative integer becomes a ulong. Other nonstandard values become strings.
    """
    if value is None or isinstance(value, UUID):
        return value
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return ULong(value)
    return str(value)


def _with_type_prefix(value: UUID | ULong | bytes) -> str:
    if isinstance(value, UUID):
        return f"ID:AMQP_UUID:{value}"
    if isinstance(value, bytes):
        return f"ID:AMQP_BINARY:{value.hex().upper()}"
    return f"ID:AMQP_ULONG:{value}"


def message_id_text(amqp_id: object) -> str | None:
    """Return the JMSMessageID for an AMQP message ID."""
    value = amqp_id if isinstance(amqp_id, str) else normalize_id(amqp_id)
    if value is None:
        return None
    if not isinstance(value, str):
        return _with_type_prefix(value)
    if not value.startswith("ID:"):
        return f"ID:AMQP_NO_PREFIX:{value}"
    return f"ID:AMQP_STRING:{value}" if _TYPE_PREFIX.match(value) else str(value)


def correlation_id_text(amqp_id: object) -> str | None:
    """Return the JMSCorrelationID for an AMQP correlation ID. Application-defined strings get no prefix."""
    value = amqp_id if isinstance(amqp_id, str) else normalize_id(amqp_id)
    if value is None:
        return None
    if not isinstance(value, str):
        return _with_type_prefix(value)
    return f"ID:AMQP_STRING:{value}" if _TYPE_PREFIX.match(value) else str(value)


def id_from_text(text: str | None) -> Any:
    """Return the AMQP ID for a JMS string. Raise MessageFormatError if the text after a type prefix is invalid."""
    if text is None:
        return None
    match = _TYPE_PREFIX.match(text)
    if match is None:
        return str.__str__(text)
    id_type, rest = match[1], text[match.end() :]
    if id_type in ("NO_PREFIX", "STRING"):
        return rest
    if id_type == "UUID" and _UUID_TEXT.fullmatch(rest):
        return UUID(rest)
    if id_type == "BINARY" and _HEX_TEXT.fullmatch(rest):
        return bytes.fromhex(rest)
    if id_type == "ULONG" and _DECIMAL_TEXT.fullmatch(rest) and int(rest) <= ULong.MAX:
        return ULong(int(rest))
    raise MessageFormatError(f"invalid ID {text!r}: the part after the prefix is not a valid {id_type.lower()}")
