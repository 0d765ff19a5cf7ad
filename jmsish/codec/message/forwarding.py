"""Copy a received message in order to send it on with changes, as a dead letter or a retry does."""

from __future__ import annotations

import copy
from collections.abc import Collection

from jmsish.codec.encoder import encode, encode_described, encode_map
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import MESSAGE_ANNOTATIONS, encode_symbolic, split_header
from jmsish.message import Message


def copy_for_forwarding(message: Message, omit_annotations: Collection[str] = ()) -> Message:
    """Return a copy whose properties are kept, with their names and types, and are writable.

    The copy lacks the message annotations named in ``omit_annotations``.
    """
    clone = copy.copy(message)
    clone._locked_properties = False
    source = clone._source
    if isinstance(source, ReceivedMessage) and any(name in omit_annotations for name in source.prefix.annotations):
        parts: list[bytes] = []
        for name, value in source.prefix.annotations.items():
            if name not in omit_annotations:
                parts += (encode_symbolic(name), encode(value))
        payload = memoryview(source.payload)
        header = payload[: split_header(source.payload)[1]]
        annotations = encode_described(MESSAGE_ANNOTATIONS, encode_map(parts))
        clone._source = ReceivedMessage(b"".join((header, annotations, payload[source.bare :])))
    return clone
