"""Support for sending another library's messages, as JMS 3.12 requires.

Python has no common message base class, so they are recognised by their ``body`` and ``jms_*`` attributes.
"""

from __future__ import annotations

from typing import Any

from jmsish.message.base import Message

_SET_BY_APPLICATION = ("jms_correlation_id", "jms_reply_to", "jms_type")
_SET_BY_SEND = (
    "jms_message_id", "jms_destination", "jms_delivery_mode", "jms_priority", "jms_timestamp", "jms_expiration",
    "jms_delivery_time",
)  # fmt: skip


def is_message(value: Any) -> bool:
    """Return whether ``value`` is a jmsish message, or has the attributes ``body`` and ``jms_correlation_id``."""
    return isinstance(value, Message) or (hasattr(value, "jms_correlation_id") and hasattr(value, "body"))


def copy_from_foreign(message: Message, other: Any) -> Message:
    """Copy a foreign message's properties and application-set headers to ``message``, and return it."""
    for name in _SET_BY_APPLICATION:
        value = getattr(other, name, None)
        if value is not None:
            setattr(message, name, value)
    for name, value in dict(getattr(other, "properties", None) or {}).items():
        message.properties[name] = value
    return message


def copy_send_headers(other: Any, message: Message) -> None:
    """Copy the headers that ``send`` assigned back to another library's message.

    Args:
        other: The foreign message. Headers that it rejects are skipped.
        message: The jmsish copy that was sent.
    """
    for name in _SET_BY_SEND:
        try:
            setattr(other, name, getattr(message, name))
        except (AttributeError, TypeError, ValueError):
            continue
