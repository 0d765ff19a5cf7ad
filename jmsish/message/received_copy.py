"""Copy a received message from its encoded form, which is several times faster than ``copy.copy``."""

from __future__ import annotations

from jmsish.message.base import Message
from jmsish.message.factory import message_from


def copy_as_received(message: Message) -> Message:
    """Return an independent copy of a received message that the application has not changed or begun to read."""
    source = message._source
    assert source is not None
    clone = message_from(source, message._default_destination, message._prefixes)
    clone._owner = message._owner
    clone.validate_property_names = message.validate_property_names
    # The expiry time may have been counted from arrival, or cleared because a broker has dead-lettered the message.
    clone._expiration = message._expiration
    if source.has_application_properties:  # a worker restores the topic that a copy records there
        clone._destination = message._destination
    return clone


def decode_again(message: Message) -> Message:
    """Return a message as it arrived, whatever a send or the application has since done to it."""
    if message._source is None:  # It could not be decoded, and its body is its raw encoding.
        return message
    clone = message_from(message._source, message._default_destination, message._prefixes)
    clone.validate_property_names = message.validate_property_names
    return clone
