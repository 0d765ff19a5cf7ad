"""Convert messages to and from ``proton.Message``, to migrate a Qpid Proton application piece by piece.

This module needs the ``proton`` extra and works with either engine.
"""

from __future__ import annotations

from typing import Any

from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.snapshot import encode_snapshot
from jmsish.engine.proton import bindings
from jmsish.errors import MessageFormatError
from jmsish.message import Message
from jmsish.message.factory import decode_message

__all__ = ["from_proton", "to_proton"]


def to_proton(message: Message) -> Any:
    """Copy a jmsish message into a ``proton.Message``.

    The header, delivery annotations, message annotations, properties, application properties and body are copied.
    ``proton.Message`` has one body section and no footer, so several body sections are joined and a footer is omitted.

    Args:
        message: A new or received message. It is neither modified nor acknowledged.

    Returns:
        A new ``proton.Message``.

    Raises:
        TypeError: ``message`` is not a jmsish message.
        MessageFormatError: The message is malformed, or Proton cannot represent it.
    """
    if not isinstance(message, Message):
        raise TypeError(f"expected a jmsish message, not {type(message).__module__}.{type(message).__name__}")
    converted = bindings.Message()
    try:
        converted.decode(encode_snapshot(message))
    except (ValueError, TypeError, KeyError, bindings.ProtonException) as error:
        raise MessageFormatError(f"cannot convert the message to a proton.Message: {error}") from error
    for section in ("instructions", "annotations", "properties", "body"):
        setattr(converted, section, _copy_binaries(getattr(converted, section)))
    return converted


def _copy_binaries(value: Any) -> Any:
    """Replace memoryviews with bytes. Proton 0.40 decodes binary values as views of memory that it later frees."""
    if isinstance(value, memoryview):
        return bytes(value)
    if isinstance(value, dict):
        return {_copy_binaries(key): _copy_binaries(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_copy_binaries(item) for item in value]
    if isinstance(value, bindings.Described):
        value.value = _copy_binaries(value.value)
    elif isinstance(value, bindings.Array):
        value.elements = tuple(map(_copy_binaries, value.elements))
    return value


def from_proton(message: Any) -> Message:
    """Copy a ``proton.Message``, with all its sections, into a jmsish message.

    As for any JMS message, sending the result assigns a new message ID, timestamp, destination, delivery mode,
    priority and expiration.

    Args:
        message: A ``proton.Message``.

    Returns:
        The message that a consumer would receive. Its body and properties are read-only until they are cleared.

    Raises:
        TypeError: ``message`` is not a ``proton.Message``.
        MessageFormatError: Proton cannot encode the message, or its body contradicts its JMS type annotation.
    """
    if not isinstance(message, bindings.Message):
        raise TypeError(f"expected a proton.Message, not {type(message).__module__}.{type(message).__name__}")
    try:
        source = ReceivedMessage(bytes(message.encode()))
        source.check()
    except (ValueError, TypeError, KeyError, OverflowError, bindings.ProtonException) as error:
        raise MessageFormatError(f"cannot convert the proton.Message: {error}") from error
    return decode_message(source)
