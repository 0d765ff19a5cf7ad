"""Rewrite message headers and annotations, and limit how much receivers can add. The bare message never changes.

Receivers add annotations with the ``modified`` outcome (AMQP 3.4.5). One disposition or default outcome can cover
every unsettled message, so a few bytes of input could make the broker write gigabytes. The cost is therefore checked
before any message is changed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from sys import maxsize
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.codec.conditions import INVALID_FIELD, RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.message import encode_header, split_header, with_annotations, with_header
from jmsish.codec.message.sections import PROPERTIES, offset_after
from jmsish.codec.states import AmqpError, DeliveryState, Modified, TransactionalState

MAX_ADDED_BYTES: Final = 1 << 20
"""Bytes of annotations that one disposition may add, summed over all its messages."""
MIN_COST_BYTES: Final = 512
"""Each message counts as at least this many bytes toward ``MAX_ADDED_BYTES``, for the work of re-encoding it."""
MAX_DEFAULT_ANNOTATION_BYTES: Final = 256
"""Limit on the annotations in a default outcome."""
MAX_UNSETTLED_WITH_ANNOTATIONS: Final = 2000
"""Unsettled messages allowed on a link whose default outcome adds annotations."""
MAX_DELIVERY_COUNT: Final = 0xFFFFFFFF
"""The highest count that a header can hold. A sender can start a message at this count."""
_LARGE_MESSAGE: Final = 1 << 16


def annotations_size(outcome: DeliveryState | None) -> int:
    """Return roughly how many bytes of annotations an outcome adds."""
    return len(outcome.encoded) if isinstance(outcome, Modified) and outcome.message_annotations else 0


def annotation_limit_error(state: DeliveryState | None, messages: int) -> AmqpError | None:
    """Return an error if applying ``state`` to this many messages would exceed ``MAX_ADDED_BYTES``, else None.

    A disposition for a single message is always allowed.
    """
    size = annotations_size(state.outcome if isinstance(state, TransactionalState) else state)
    if not size or messages * max(size, MIN_COST_BYTES) <= MAX_ADDED_BYTES or messages == 1:
        return None
    text = (
        f"a disposition adds {size} bytes of message-annotations to each of {messages} messages, "
        "which is too much: settle fewer messages at a time"
    )
    return AmqpError(RESOURCE_LIMIT_EXCEEDED, text)


def check_default_annotations(outcome: DeliveryState | None) -> None:
    """Reject a default outcome whose annotations exceed the limit."""
    size = annotations_size(outcome)
    if size > MAX_DEFAULT_ANNOTATION_BYTES:
        text = f"default-outcome has {size} bytes of message-annotations; the limit is {MAX_DEFAULT_ANNOTATION_BYTES}"
        raise Rejection(INVALID_FIELD, text, {"field": "default-outcome"})


def unsettled_limit(default: DeliveryState | None, limit: int) -> int:
    """Return how many messages a link with the ``default`` outcome may leave unsettled.

    ``limit`` is the configured limit, or 0 for none. It is lowered if the default outcome adds annotations.
    """
    return min(limit or maxsize, MAX_UNSETTLED_WITH_ANNOTATIONS if annotations_size(default) else maxsize)


def for_delivery(payload: bytes, count: int, expires: float, now: float) -> bytes:
    """Return the bytes to send, with the delivery count and remaining time to live updated in the header.

    A message that arrived without a header is first delivered without one. The ttl is reduced by the time spent in
    the broker (AMQP 3.2.1).
    """
    head, rest = head_for_delivery(payload, count, expires, now)
    return b"".join((head, memoryview(payload)[rest:])) if rest or head else payload


def head_for_delivery(payload: bytes, count: int, expires: float, now: float) -> tuple[bytes, int]:
    """Like :func:`for_delivery` without copying: return the new header and the offset at which the rest starts.

    Return ``(b"", 0)`` if the message can be sent unchanged.
    """
    header, rest = split_header(payload)
    if header is not None and header.ttl is not None and expires:
        remaining = max(0, round((expires - now) * 1000))
        header = header._replace(ttl=remaining if remaining <= 0xFFFFFFFF else None)  # else the expiry time applies
    elif not count:
        return b"", 0
    return with_header(payload[:rest], header, rest, min(count, MAX_DELIVERY_COUNT)), rest


def reset_header(payload: bytes) -> bytes:
    """Return the message with its time to live and delivery count cleared, for dead-lettering."""
    header, rest = split_header(payload)
    if header is None or (header.ttl is None and not header.delivery_count):
        return payload
    return with_header(payload, header._replace(ttl=None), rest, 0)


def annotated(payload: bytes, annotations: Mapping[Any, Any]) -> bytes:
    """Return the message with annotations added, replacing those of the same name (AMQP 3.4.5)."""

    def annotate(head: bytes) -> bytes:
        header, rest = split_header(head)
        encoded = with_annotations(head, rest, {str(key): value for key, value in annotations.items()})
        return encoded if header is None else encode_header(header) + encoded

    return rewrite_head(payload, annotate)


def rewrite_head(payload: bytes, rewrite: Callable[[bytes], bytes]) -> bytes:
    """Apply a function that changes only the sections up to the properties. A large body is copied just once."""
    end = len(payload)
    if end > _LARGE_MESSAGE:
        with suppress(ValueError):
            end = offset_after(payload, PROPERTIES)
    return b"".join((rewrite(payload[:end]), memoryview(payload)[end:]))
