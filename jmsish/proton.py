"""Convert messages to and from ``proton.Message``, to migrate a Qpid Proton application piece by piece.

This module works with either engine. It needs the ``proton`` extra.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from jmsish._util.extras import PROTON_ADVICE
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.snapshot import encode_snapshot
from jmsish.errors import MessageFormatError
from jmsish.message import Message
from jmsish.message.factory import decode_message
from jmsish.types import Array, Described

try:
    import proton
except ImportError as error:
    raise ImportError(f"python-qpid-proton is required but cannot be imported ({error}); {PROTON_ADVICE}") from error

__all__ = ["from_proton", "to_proton"]

_MAX_VALUES = 65_535  # The capacity of a pn_data_t, which holds one section.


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
        MessageFormatError: The message is malformed, or Proton cannot represent it: a section has more than 65,535
            values, a map has a binary key, or a header such as the type or an address contains a NUL.
    """
    if not isinstance(message, Message):
        raise TypeError(f"expected a jmsish message, not {type(message).__module__}.{type(message).__name__}")
    converted = proton.Message()
    try:
        encoded = encode_snapshot(message)
        _check_fits(ReceivedMessage(encoded))
        converted.decode(encoded)
    except (ValueError, TypeError, KeyError, proton.ProtonException) as error:
        raise MessageFormatError(f"cannot convert the message to a proton.Message: {error}") from error
    for section in ("instructions", "annotations", "properties", "body"):
        setattr(converted, section, _copy_binaries(getattr(converted, section)))
    return converted


def _check_fits(source: ReceivedMessage) -> None:
    """Raise ValueError for the data that Proton would truncate without an error."""
    _, _, to, subject, reply_to, _, *others = source.properties()  # Proton keeps a NUL in an ID.
    for text in (to, subject, reply_to, *others):
        if isinstance(text, str) and "\0" in text:
            raise ValueError(f"Proton would truncate the header value {text!r} at its NUL character")
    _, body = source.body()
    for section in (source.delivery_annotations(), source.message_annotations(), source.application_properties(), body):
        if (count := _count_values(section)) > _MAX_VALUES:
            raise ValueError(f"a section has {count} values, but Proton holds at most {_MAX_VALUES}")


def _count_values(value: Any) -> int:
    """Count a value and all values nested in it."""
    children: Iterable[Any] = ()
    if isinstance(value, dict):
        children = (*value, *value.values())
    elif isinstance(value, (list, tuple)):
        children = value
    elif isinstance(value, Described):
        children = (value.descriptor, value.value)
    elif isinstance(value, Array):
        children = value.items if value.descriptor is None else (value.descriptor, *value.items)
    return 1 + sum(map(_count_values, children))


def _copy_binaries(value: Any) -> Any:
    """Replace memoryviews with bytes. Proton 0.40 decodes binary values as views of memory that it later frees."""
    if isinstance(value, memoryview):
        return bytes(value)
    if isinstance(value, dict):
        return {_copy_binaries(key): _copy_binaries(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_copy_binaries(item) for item in value]
    if isinstance(value, proton.Described):
        value.value = _copy_binaries(value.value)
    elif isinstance(value, proton.Array):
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
    if not isinstance(message, proton.Message):
        raise TypeError(f"expected a proton.Message, not {type(message).__module__}.{type(message).__name__}")
    try:
        source = ReceivedMessage(bytes(message.encode()))
        source.check()
    except (ValueError, TypeError, KeyError, OverflowError, proton.ProtonException) as error:
        raise MessageFormatError(f"cannot convert the proton.Message: {error}") from error
    return decode_message(source)
