"""Extract what a queue needs from an incoming message: priority, expiry, delay, delivery count and group.

Only the header, the annotations and single properties are decoded; the bytes are kept unchanged. The header and
annotations are the message's *prefix*. One producer tends to repeat the same prefix, so the result for a prefix is
cached.

Separate functions read the address and subject for routing, and detect a truncated message.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from jmsish.broker.queues.entries import Arrival, History
from jmsish.codec.decoder import DecodeError
from jmsish.codec.message import SUBJECT, TO, bare_offset, message_annotations_at, property_at, split_header
from jmsish.codec.message.prefix_cache import MAX_BUDGET, PATTERN_COST, PrefixPattern, build_pattern
from jmsish.codec.message.sections import ExpiryAndGroup, read_expiry_and_group, skip

DEFAULT_PRIORITY: Final = 4
HIGHEST_PRIORITY: Final = 9
_MAX_CHECKED_SECTIONS: Final = 1024
_MAX_CACHED_PREFIXES: Final = 1024
_MAX_CACHED_PREFIX_BYTES: Final = 256

MAX_TTL: Final = 0xFFFFFFFF
"""The longest time to live that the header can hold, in milliseconds: 49.7 days."""

LAST_SEQUENCE: Final = 0xFFFFFFFF
"""A group sequence of -1 closes the group. JMSXGroupSeq is signed, but the AMQP field is a uint."""

MAX_PREFIX_BYTES: Final = 1 << 16
"""Limit for header plus annotations. They are decoded in one go, which takes up to 10 ms at this size."""

_plain_prefixes: dict[bytes, int] = {}
"""Maps the encoded header and annotations of a message to its priority, if they set no other delivery option."""


def read(payload: bytes, now: float) -> int | Arrival:
    """Return a message's delivery options as an ``Arrival``, or just its priority if it has no other option.

    Raises:
        DecodeError: The message is malformed.
    """
    bare = _bare_offset(payload)
    fields = read_expiry_and_group(payload, bare)
    if fields is None:
        priority = _plain_prefixes.get(payload[:bare])
        if priority is not None:
            return priority
    return _read_in_full(payload, bare, fields or (None, None, None), now)


def _bare_offset(payload: bytes) -> int:
    bare = bare_offset(payload)
    if bare > MAX_PREFIX_BYTES:
        raise DecodeError(f"header and annotations have {bare} bytes; the limit is {MAX_PREFIX_BYTES}", bare)
    return bare


class MessageParser:
    """Parses the messages of one link, reusing an earlier result if only the message id and timestamps differ."""

    __slots__ = ("_now", "_pattern", "_pattern_budget")

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._pattern: PrefixPattern | None = None
        """The bytes that an earlier message had around its id and timestamps, together with that message's priority.

        A message with the same bytes in those places has the same priority and no other delivery option.
        """
        self._pattern_budget = PATTERN_COST
        """Limits how often ``_pattern`` is rebuilt: each message adds 1, and a rebuild subtracts ``PATTERN_COST``."""

    def read(self, payload: bytes) -> int | Arrival:
        """Return a message's delivery options as an ``Arrival``, or just its priority if it has no other option."""
        pattern = self._pattern
        if pattern is not None:
            head, _, id_end, middle, times_end, tail, _, _, priority = pattern
            if payload.startswith(head) and payload.startswith(middle, id_end) and payload.startswith(tail, times_end):
                if self._pattern_budget < MAX_BUDGET:
                    self._pattern_budget += 1
                return priority  # type: ignore[no-any-return]
        arrival = read(payload, self._now())
        self._pattern_budget += 1
        if self._pattern_budget > PATTERN_COST and isinstance(arrival, int):
            self._pattern_budget -= PATTERN_COST
            self._pattern = build_pattern(payload, bare_offset(payload), arrival) or pattern
        return arrival


def _read_in_full(payload: bytes, bare: int, fields: ExpiryAndGroup, now: float) -> int | Arrival:
    expiry, name, sequence = fields
    header, rest = split_header(payload)
    annotations, _ = message_annotations_at(payload, rest)
    priority, ttl, count = DEFAULT_PRIORITY, 0, 0
    if header is not None:
        priority, ttl, count = min(header.priority, HIGHEST_PRIORITY), header.ttl or 0, header.delivery_count
    due = _delivery_time(annotations, now)
    group = to_group(name, sequence) if name else None
    if not (ttl or count or due or expiry or group):
        _cache_prefix(payload[:bare], priority)
        return priority
    # Expiry is "computed based on the time of arrival" (AMQP 3.2.1). Without a ttl, fall back to the sender's absolute
    # time, although its clock may differ from ours.
    expires = now + ttl / 1000 if ttl else expiry / 1000 if isinstance(expiry, int) else 0.0
    if ttl == MAX_TTL and isinstance(expiry, int):  # some senders cap a longer time to live
        expires = max(expires, expiry / 1000)
    history = History(count, expires) if expires or count else None
    return Arrival(payload, priority, history, due, group)


def read_group(payload: bytes) -> tuple[str, bool] | None:
    """Return the group of an accepted message, which the broker may since have annotated beyond the size limit."""
    _, name, sequence = read_expiry_and_group(payload, bare_offset(payload)) or (None, None, None)
    return to_group(name, sequence)


def to_group(name: object, sequence: object) -> tuple[str, bool] | None:
    """Return the group that a group-id names and whether the group-sequence closes it, or None without a group."""
    return (name, sequence == LAST_SEQUENCE) if name and isinstance(name, str) else None


def _delivery_time(annotations: dict[str, object], now: float) -> float:
    """Return when the message becomes visible, or 0 for immediately. An absolute time overrides a delay."""
    timestamp = annotations.get("x-opt-delivery-time")
    if isinstance(timestamp, int):
        return timestamp / 1000
    delay = annotations.get("x-opt-delivery-delay")
    return now + delay / 1000 if isinstance(delay, int) and delay > 0 else 0.0


def _cache_prefix(prefix: bytes, priority: int) -> None:
    if len(prefix) > _MAX_CACHED_PREFIX_BYTES:
        return
    if len(_plain_prefixes) >= _MAX_CACHED_PREFIXES:
        _plain_prefixes.clear()
    _plain_prefixes[prefix] = priority


# x-opt-jms-dest: queue, topic, temporary queue, temporary topic. x-opt-routing-type: multicast, anycast.
_JMS_KINDS: Final = {0: "queue", 1: "topic", 2: "queue", 3: "topic"}
_ROUTING_KINDS: Final = {0: "topic", 1: "queue"}


def address_of(payload: bytes) -> tuple[str | None, str | None]:
    """Return the ``to`` address of a message and whether its annotations call that a ``"queue"`` or a ``"topic"``.

    Either value is None if the message does not specify it.
    """
    bare = _bare_offset(payload)
    annotations, _ = message_annotations_at(payload, split_header(payload)[1])
    to = property_at(payload, bare, TO)
    return (to if isinstance(to, str) else None), _destination_kind(annotations)


def _destination_kind(annotations: dict[str, object]) -> str | None:
    routing = annotations.get("x-opt-routing-type")
    if isinstance(routing, int) and routing in _ROUTING_KINDS:
        return _ROUTING_KINDS[routing]
    kind = annotations.get("x-opt-jms-dest")
    if isinstance(kind, int):
        return _JMS_KINDS.get(kind)
    legacy = annotations.get("x-opt-to-type")
    names = {name.strip() for name in legacy.split(",")} if isinstance(legacy, str) else set()
    return "topic" if "topic" in names else "queue" if "queue" in names else None


def is_truncated(payload: bytes) -> bool:
    """Return whether a message ends in the middle of a section. The section count is capped to bound the work."""
    offset = 0
    try:
        for _ in range(_MAX_CHECKED_SECTIONS):
            if payload[offset]:  # not the start of a section
                return False
            offset = skip(payload, offset)
            if offset >= len(payload):
                break
    except IndexError, struct.error:
        return True
    except DecodeError:
        return False
    return offset > len(payload)


def subject_of(payload: bytes) -> str:
    """Return the subject, which serves as the routing key, or an empty string."""
    subject = property_at(payload, bare_offset(payload), SUBJECT)
    return subject if isinstance(subject, str) else ""
