"""Adapt a message that was encoded for one broker to the next broker of a failover list."""

from __future__ import annotations

from typing import NamedTuple

from jmsish.codec.encoder import encode, encode_described
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import PROPERTIES, offset_after
from jmsish.destination import Prefixes, wire_name
from jmsish.errors import MessageFormatError
from jmsish.message.fields import REPLY_TO, TO, USER_ID
from jmsish.message.headers import read_destination, read_reply_to


class Addressing(NamedTuple):
    """The settings of a connection that end up in each message's properties section."""

    prefixes: Prefixes
    user_id: str | None


def readdress(payload: bytes, old: Addressing, new: Addressing) -> bytes:
    """Return the message with the new prefixes and user ID. A broker routes an anonymous send by its address."""
    if old == new:
        return payload
    try:
        message = ReceivedMessage(payload)
        properties = message.properties()
        if old.prefixes != new.prefixes:
            for field, read in ((TO, read_destination), (REPLY_TO, read_reply_to)):
                if properties[field] and (destination := read(message, None, old.prefixes)):
                    properties[field] = wire_name(destination, new.prefixes)
        if old.user_id != new.user_id:
            properties[USER_ID] = None if new.user_id is None else new.user_id.encode()
        rest = payload[offset_after(payload, PROPERTIES, message.bare) :]
        return payload[: message.bare] + encode_described(PROPERTIES, encode(properties)) + rest
    except ValueError, MessageFormatError:  # An unreadable message is being moved as it is.
        return payload
