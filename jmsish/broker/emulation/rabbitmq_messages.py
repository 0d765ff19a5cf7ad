"""Writes the header and annotations that RabbitMQ gives a message when it is published, delivered or dead-lettered.

RabbitMQ keeps its record of a message's deaths beside the message, and does not continue a record that a sender has
copied. Here, the record is in the annotations. A queued message has first-acquirer until it is dead-lettered, which
tells the broker's own record from a copied one.
"""

from __future__ import annotations

from typing import Any, Final

from jmsish.broker.common.annotations import annotated, rewrite_head
from jmsish.codec import encode
from jmsish.codec.message import Header, encode_header, message_annotations_at, split_header
from jmsish.codec.message.sections import HEADER
from jmsish.message.fields import EXCHANGE, ROUTING_KEY
from jmsish.types import Array, Described, Symbol, Timestamp, UByte, UInt, ULong

_DEATHS: Final = "x-opt-deaths"
_STRING_CODE: Final = 0xB1
_MAP_CODE: Final = 0xD1


def read_header(payload: bytes) -> Header:
    return split_header(payload)[0] or Header()


def read_annotations(payload: bytes) -> dict[str, Any]:
    return message_annotations_at(payload, split_header(payload)[1])[0]


def read_route(payload: bytes, queue: str) -> tuple[str, str]:
    """Return the exchange and the routing key by which a message has reached a queue."""
    annotations = read_annotations(payload)
    return str(annotations.get(EXCHANGE, "")), str(annotations.get(ROUTING_KEY, queue))


def with_route(payload: bytes, exchange: str, key: str) -> bytes:
    """Annotate a message with its exchange and routing key. A queue is reached through the exchange without a name."""
    return annotated(payload, {EXCHANGE: exchange, ROUTING_KEY: key})


def without_annotation(payload: bytes, name: str) -> bytes:
    _, start = split_header(payload)
    annotations, end = message_annotations_at(payload, start)
    others = {key: value for key, value in annotations.items() if key != name}
    return annotated(payload[:start] + payload[end:], others)


def as_published(payload: bytes) -> bytes:
    """Return the message as a new one, whatever its sender's header says of earlier deliveries."""
    header = read_header(payload)._replace(first_acquirer=True, delivery_count=0)
    return _replace_header(payload, encode_header(header))


def as_delivered(payload: bytes, delivery_count: int, *, was_returned: bool) -> bytes:
    """Return the message with a header that has every field. Clients take a false first-acquirer for a redelivery."""
    header = read_header(payload)
    priority = None if header.stated_priority is None else UByte(header.priority)
    ttl = None if header.ttl is None else UInt(header.ttl)
    is_first = not (was_returned or delivery_count or _read_deaths(payload))
    fields = [header.durable, priority, ttl, is_first, UInt(delivery_count)]
    return _replace_header(payload, encode(Described(ULong(HEADER), fields)))


def as_dead_letter(payload: bytes, queue: str, reason: str, delivery_count: int, now: float) -> bytes:
    """Return the message with one more death on its record, and without its ttl. Its expiry time stays."""
    header = read_header(payload)
    exchange, key = read_route(payload, queue)
    deaths = _read_deaths(payload)
    summary = {"queue": queue, "reason": reason, "exchange": exchange}
    annotations: dict[str, Any] = {f"x-last-death-{name}": value for name, value in summary.items()}
    if not deaths:
        annotations |= {f"x-first-death-{name}": value for name, value in summary.items()}

    time = Timestamp(round(now * 1000))
    death = deaths.pop((queue, reason), None)
    if death is None:
        death = {**summary, "reason": Symbol(reason), "count": 0, "first-time": time}
        death["routing-keys"] = Array([key], _STRING_CODE)
        if header.ttl is not None:
            death["ttl"] = UInt(header.ttl)
    death = {**death, "count": ULong(death["count"] + 1), "last-time": time}
    latest = {Symbol(name): value for name, value in death.items()}
    annotations[_DEATHS] = Array([latest, *deaths.values()], _MAP_CODE)

    header = header._replace(ttl=None, first_acquirer=False, delivery_count=delivery_count)
    return annotated(_replace_header(payload, encode_header(header)), annotations)


def is_cycle(letter: bytes, target: str) -> bool:
    """Return whether a dead letter has left this queue before, and no consumer has rejected it since."""
    for queue, reason in _read_deaths(letter):
        if reason == "rejected":
            return False
        if queue == target:
            return True
    return False


def _read_deaths(payload: bytes) -> dict[tuple[str, str], dict[str, Any]]:
    """Return the broker's own record by queue and reason, with the latest death first."""
    if read_header(payload).first_acquirer:
        return {}
    record = read_annotations(payload).get(_DEATHS)
    deaths = {}
    # A receiver can overwrite any annotation with the outcome modified.
    for death in record if isinstance(record, Array) else ():
        match death:
            case {"queue": str(queue), "reason": str(reason), "count": int(count)} if 0 < count < ULong.MAX:
                deaths[queue, reason] = death
    return deaths


def _replace_header(payload: bytes, encoded: bytes) -> bytes:
    return rewrite_head(payload, lambda head: encoded + head[split_header(head)[1] :])
