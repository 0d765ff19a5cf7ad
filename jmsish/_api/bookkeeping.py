"""The properties that are recorded on dead letters, and on a worker's delayed copies.

They describe one message at one source. A new message that inherited them would be taken for the original: the inbox
would skip it as a repeat, and it would start with the original's attempts and expiry.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish.destination import Destination, parse_destination
from jmsish.message import Message
from jmsish.message.fields import EXCHANGE, ORIGINAL_ROUTE, TO
from jmsish.message.headers import to_string
from jmsish.types import Long

ORIGINAL_DESTINATION = "jmsish_original_destination"
ORIGINAL_MESSAGE_ID = "jmsish_original_message_id"
ORIGINAL_SUBSCRIPTION = "jmsish_original_subscription"
ORIGINAL_CLIENT_ID = "jmsish_original_client_id"
ORIGINAL_TOPIC = "jmsish_original_topic"
ERROR, ERROR_TYPE, ATTEMPTS = "jmsish_error", "jmsish_error_type", "jmsish_attempts"
DEAD_LETTER_QUEUE = "jmsish_dead_letter_queue"
"""Where a worker has sent a dead letter. Any copy inherits the record, which is in force only there."""
MOVED_TO = "jmsish_retry_moved_to"
"""The queue on which ``jmsish move`` has left the record in force, or empty. It has a retry's prefix, because a worker
of any release removes those properties from its next dead letter."""
DEAD_LETTER_RECORD = (
    ORIGINAL_DESTINATION, ORIGINAL_MESSAGE_ID, ORIGINAL_SUBSCRIPTION, ORIGINAL_CLIENT_ID, ORIGINAL_TOPIC, ERROR,
    ERROR_TYPE, ATTEMPTS, DEAD_LETTER_QUEUE, MOVED_TO, *ORIGINAL_ROUTE.values(),
)  # fmt: skip
ORIGINAL_TIMESTAMP = "jmsish_original_timestamp"
"""Unlike the record of a failure, this stays true if the message is moved to another source and fails there."""
SOURCE_ANNOTATIONS = ("x-opt-dead-letter-from", "x-opt-ORIG-QUEUE", "x-last-death-queue")
"""The annotations in which brokers name a dead letter's source. Whoever writes a later record removes them."""

RETRY_PREFIX = "jmsish_retry_"
RETRY_QUEUE = RETRY_PREFIX + "queue"


def is_replayed(message: Message, source: Destination | None) -> bool:
    """Return whether a message was dead-lettered at this source, and then moved back."""
    origin = message._properties.get(ORIGINAL_DESTINATION)
    if not isinstance(origin, str) or source is None:
        return False
    # Up to 0.9.0, the record had the second form, which differs if the source is named by an enum member.
    if origin in (source._uri, str(source)):
        return True
    if not has_brokers_record(message._properties):
        return False
    # A broker records its own name for a queue, which may have a prefix or belong to a subscription. Whoever receives a
    # message that was sent straight to that queue is reading it.
    name = origin.partition("://")[2]
    destination = message.jms_destination
    if destination is not None and destination.name == name:
        return True
    return message._source is not None and bool(message._source.property(TO) == name)


def has_brokers_record(properties: Mapping[str, Any]) -> bool:
    """Return whether the record is the one that ``jmsish move`` makes for a broker's dead letter, without attempts."""
    return ERROR in properties and ATTEMPTS not in properties


def adopt_brokers_record(message: Message, source: Destination) -> None:
    """Put the listener's name for its source into a replayed message, so that a delayed copy is still recognised."""
    if has_brokers_record(message._properties) and is_replayed(message, source):
        message._properties = {**message._properties, ORIGINAL_DESTINATION: source._uri}


def is_retry(message: Message, retry_queue: Destination | None) -> bool:
    """Return whether a message is a delayed copy that was sent to this queue."""
    return bool(message._properties.get(RETRY_QUEUE) == str(retry_queue))


def is_recorded_target(message: Message, destination: Destination) -> bool:
    """Return whether a send takes a copy to its dead-letter queue, to its retry queue, or back to its source."""
    properties = message._properties
    if is_retry(message, destination):
        return True
    # A dead letter does not name its queue if it is near the size limit, or is the backup of a letter to a topic.
    is_unmoved_letter = ORIGINAL_DESTINATION in properties and MOVED_TO not in properties
    if is_unmoved_letter and not str(properties.get(DEAD_LETTER_QUEUE)).startswith("queue://"):
        return True
    # On Artemis, a replay reaches a subscription as TOPIC::QUEUE.
    names = (destination._uri, destination._uri.partition("::")[0])
    return any(properties.get(place) in names for place in (DEAD_LETTER_QUEUE, ORIGINAL_DESTINATION, ORIGINAL_TOPIC))


def read_original_id(message: Message, source: Destination | None) -> str | None:
    """Return the ID with which a message first arrived at this source. A worker's dead letter has a new ID."""
    original = to_string(message._properties.get(ORIGINAL_MESSAGE_ID)) if is_replayed(message, source) else None
    return original or message.jms_message_id


def read_original_timestamp(message: Message) -> Long | None:
    """Return the earliest known time at which a message was sent, in milliseconds since the epoch."""
    for time in (message._properties.get(ORIGINAL_TIMESTAMP), message.jms_timestamp):
        if isinstance(time, int) and 0 < time <= Long.MAX:
            return Long(time)
    return None


def read_original_topic(message: Message, source: Destination, retry_queue: Destination | None) -> Destination | None:
    """Return the topic to which the original of a copy was published, if that is recorded for this source."""
    topic = to_string(message._properties.get(ORIGINAL_TOPIC))
    if topic and topic.startswith("topic://") and topic != "topic://":
        if is_replayed(message, source) or is_retry(message, retry_queue):
            return parse_destination(topic)
    return None


def record_route(annotations: Mapping[str, Any]) -> dict[str, str]:
    """Return the properties in which a copy keeps a message's exchange and routing key on RabbitMQ, if it has any."""
    record = {recorded: to_string(annotations.get(name)) for name, recorded in ORIGINAL_ROUTE.items()}
    return {name: value for name, value in record.items() if value is not None} if annotations.get(EXCHANGE) else {}


def read_record(message: Message, source: Destination | None, retry_queue: Destination | None) -> dict[str, Any]:
    """Return the properties that a worker has recorded on a message for this source."""
    properties = message._properties
    if (
        ORIGINAL_DESTINATION not in properties
        and RETRY_QUEUE not in properties
        and ORIGINAL_TIMESTAMP not in properties
    ):
        return {}
    names = [*DEAD_LETTER_RECORD] if is_replayed(message, source) else []
    # After a replay, a dead letter that the broker has made has only the timestamp.
    if names or ORIGINAL_DESTINATION not in properties:
        names.append(ORIGINAL_TIMESTAMP)
    if is_retry(message, retry_queue):
        names += [ORIGINAL_TOPIC, *ORIGINAL_ROUTE.values()]
        names += [name for name in properties if name.startswith(RETRY_PREFIX)]
    return {name: properties[name] for name in names if name in properties}


def find_inherited(properties: Mapping[str, Any], record: Mapping[str, Any]) -> list[str]:
    """Return the names of those properties of a send that were copied from ``record``."""
    own_id = record.get(ORIGINAL_MESSAGE_ID)
    if own_id is not None and properties.get(ORIGINAL_MESSAGE_ID, own_id) != own_id:
        return []  # the handler is sending another message's dead letter
    return [name for name, value in record.items() if name in properties and properties[name] == value]
