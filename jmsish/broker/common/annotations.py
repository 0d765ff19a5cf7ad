"""Messages written anew where a broker may write: the header and the annotations. The bare message stays as it is.

What receivers may add to messages: the annotations of the outcome modified (3.4.5), and how many.

One disposition names as many messages as a session has, and a default outcome decides on all that a link has, so a few
octets on the wire could have the broker write gigabytes. What is added is weighed before any of it is.
"""

from __future__ import annotations

from collections.abc import Mapping
from sys import maxsize
from typing import Any, Final

from jmsish.broker.common.errors import INVALID_FIELD, RESOURCE_LIMIT_EXCEEDED, Refusal
from jmsish.codec.message import encode_header, split_header, with_annotations, with_header
from jmsish.codec.transactions import AmqpError, DeliveryState, Modified, TransactionalState

__all__ = ["check_default_notes", "most_unsettled", "too_many_notes"]


MOST_ADDED: Final = 1 << 20
"""Octets that one disposition may add to messages."""
LEAST_WEIGHT: Final = 512
"""What each message counts for at least: the work of writing it anew."""
MOST_DEFAULT_NOTES: Final = 256
"""Octets of annotations in a default outcome."""
MOST_WITH_DEFAULT_NOTES: Final = 2000
"""Messages that a link with such a default outcome may have unsettled."""


def notes_size(outcome: DeliveryState | None) -> int:
    """Octets of the annotations that an outcome adds, about; 0 where it adds none."""
    return len(outcome.encoded) if isinstance(outcome, Modified) and outcome.message_annotations else 0


def too_many_notes(state: DeliveryState | None, messages: int) -> AmqpError | None:
    """What is wrong with a disposition that adds more to so many messages than it may."""
    size = notes_size(state.outcome if isinstance(state, TransactionalState) else state)
    if not size or messages * max(size, LEAST_WEIGHT) <= MOST_ADDED or messages == 1:
        return None
    text = f"a disposition adds message-annotations of {size} octets to {messages} messages at once, which is too much"
    return AmqpError(RESOURCE_LIMIT_EXCEEDED, text)


def check_default_notes(outcome: DeliveryState | None) -> None:
    """Refuse a default outcome that adds much."""
    size = notes_size(outcome)
    if size > MOST_DEFAULT_NOTES:
        text = f"default-outcome: message-annotations of {size} octets, where {MOST_DEFAULT_NOTES} are the most"
        raise Refusal(INVALID_FIELD, text, {"field": "default-outcome"})


def most_unsettled(default: DeliveryState | None, limit: int) -> int:
    """How many messages a link of this default outcome may have unsettled, where ``limit`` holds for all; 0 is none."""
    return min(limit or maxsize, MOST_WITH_DEFAULT_NOTES if notes_size(default) else maxsize)


def for_delivery(payload: bytes, count: int, expires: float, now: float) -> bytes:
    """The octets to send: count of failed deliveries and remaining time to live in the header, where there is need.

    A message that came without a header leaves without one the first time (W17), and "the transmitted message's
    header SHOULD contain a ttl that is computed as the difference" (3.2.1) where it came with a ttl.
    """
    head, rest = head_for_delivery(payload, count, expires, now)
    return head + payload[rest:] if rest or head else payload


def head_for_delivery(payload: bytes, count: int, expires: float, now: float) -> tuple[bytes, int]:
    """The same in two pieces: what is sent first, and from where on the octets follow as they are."""
    header, rest = split_header(payload)
    if header is not None and header.ttl is not None and expires:
        left = max(0, round((expires - now) * 1000))
        header = header._replace(ttl=min(left, 0xFFFFFFFF))
    elif not count:
        return b"", 0
    return with_header(payload[:rest], header, rest, count), rest


def for_another_life(payload: bytes) -> bytes:
    """The octets with neither time to live nor delivery count: of a message that goes on in another queue."""
    header, rest = split_header(payload)
    if header is None or (header.ttl is None and not header.delivery_count):
        return payload
    return with_header(payload, header._replace(ttl=None), rest, 0)


def annotated(payload: bytes, annotations: Mapping[Any, Any]) -> bytes:
    """The octets with message annotations added; those of the same name are replaced (3.4.5, modified)."""
    header, rest = split_header(payload)
    octets = with_annotations(payload, rest, {str(key): value for key, value in annotations.items()})
    return octets if header is None else encode_header(header) + octets
