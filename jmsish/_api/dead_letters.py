"""Builds the dead letters of workers and consumers, and names their queues. No I/O."""

from __future__ import annotations

import re
import traceback
from enum import IntEnum
from typing import Any, NamedTuple

from jmsish._api import bookkeeping
from jmsish._api.arguments import to_destination
from jmsish._api.bookkeeping import RETRY_PREFIX
from jmsish.client.connection import ClientConnection
from jmsish.client.consumer import ClientConsumer
from jmsish.client.subscriptions import Subscription
from jmsish.client.vendor import Vendor
from jmsish.client.vendors.rabbitmq.provisioner import declarer_of
from jmsish.codec.message.forwarding import EncodedMessage, copy_for_forwarding, encode_smallest_copy
from jmsish.destination import Destination, Queue
from jmsish.errors import DeadLetter, InvalidDestinationError, JMSError
from jmsish.message import Message

MAX_ERROR_LENGTH = 1000


class Detail(IntEnum):
    """How much a dead letter says about its message. If the broker refuses the letter, the next try says less."""

    DIAGNOSTICS = 2
    ORIGIN = 1
    NOTHING = 0


class Origin(NamedTuple):
    """Where a dead letter has come from."""

    destination: Destination
    subscription: str | None = None
    """The subscription's name on the broker: empty for a plain subscriber, and None for a queue."""
    client_id: str | None = None

    @classmethod
    def of(cls, consumer: ClientConsumer) -> Origin:
        connection = consumer.session.connection
        if consumer.subscription is not None:
            return cls(consumer.destination, name_on_broker(connection, consumer.subscription), connection.client_id)
        is_subscriber = consumer.destination.is_topic or reads_exchange(consumer)
        return cls(consumer.destination, "" if is_subscriber else None)


def name_on_broker(connection: ClientConnection, subscription: Subscription) -> str:
    """Return a subscription's name on the broker. A link's name may hold an enum member's name instead of its value."""
    if declarer_of(connection) is not None:
        return subscription.name
    return connection.subscriptions.link_name(subscription, 1).partition("|")[0]


def reads_exchange(consumer: ClientConsumer) -> bool:
    """Return whether a destination that is named like a queue gives each of its consumers a subscription."""
    if consumer.destination.is_topic or consumer.redelivery.reads_stream:
        return False
    granted = None if consumer.link is None else consumer.link.remote_source
    gets_copies = getattr(granted, "distribution_mode", None) == "copy"  # AMQP 1.0 Part 3, 3.5.2
    return gets_copies or consumer.address.startswith(consumer.session.connection.vendor.exchange_prefixes)


def default_dead_letter_queue(
    source: Destination, subscription: str | None, vendor: Vendor | None = None, parameter: str = "dead_letter"
) -> Queue:
    """Return the queue ``NAME.dead``. Without a vendor, the caller has to complete the name later."""
    # On Artemis, ADDRESS::QUEUE.dead would compete with the source queue for the address's messages. On Service Bus,
    # TOPIC/Subscriptions/NAME.dead would be a subscription, which takes no sends.
    path = source.name.rpartition("::")[2]
    names = [subscription or re.split("(?i)/subscriptions/", path)[-1]]
    if not subscription and vendor is not None and not vendor.has_subscription_paths:
        # On this broker, billing/subscriptions/renewed is an ordinary name, so shorten only Azure's own spelling.
        names.insert(0, path.rpartition("/Subscriptions/")[2])
    for name in names:
        if not set(name) & set("*#>,?"):
            return Queue(_flatten_exchange_address(name, vendor) + ".dead")  # An f-string would show an enum's name.
    raise ValueError(f"cannot derive a dead-letter queue from the pattern {names[-1]!r}: pass {parameter}=")


def _flatten_exchange_address(name: str, vendor: Vendor | None) -> str:
    """Turn an exchange's address into ``EXCHANGE.KEY``. With a suffix alone, it would still lead to the exchange."""
    if vendor is None or not name.startswith(vendor.exchange_prefixes):
        return name
    exchange_and_key = filter(None, name.split("/")[2:])
    # RabbitMQ reserves the queue names that begin with "amq.".
    return re.sub(r"^amq\.", "amq-", ".".join(exchange_and_key))


def choose_dead_letter_queue(consumer: ClientConsumer, destination: Destination | str | None) -> Destination:
    """Return the queue for a consumer's dead letter. A topic could drop it, and only a worker sends a backup."""
    if destination is None:
        subscription = None if consumer.subscription is None else consumer.subscription.name
        vendor = consumer.session.connection.vendor
        return default_dead_letter_queue(consumer.destination, subscription, vendor, "destination")
    target = to_destination(destination)
    if target.is_topic or target.is_temporary or target == consumer.destination:
        raise InvalidDestinationError(f"cannot dead-letter to {target}: name a lasting queue other than the source")
    return target


def to_error(reason: str | Exception) -> Exception:
    if not isinstance(reason, (str, Exception)):
        raise TypeError(f"reason must be a string or an exception, not {type(reason).__name__}")
    return DeadLetter(reason) if isinstance(reason, str) else reason


def build_dead_letter(
    message: Message,
    origin: Origin,
    target: Destination,
    error: Exception,
    attempts: int,
    detail: Detail,
    note: str = "",
) -> Message | EncodedMessage:
    """Return a copy of the message with properties that describe the failure. Send it with the message's priority."""
    letter = copy_data(message, bookkeeping.SOURCE_ANNOTATIONS)
    for name in bookkeeping.DEAD_LETTER_RECORD:  # inherited values would describe a failure at another source
        letter.properties.pop(name, None)
    if detail is Detail.NOTHING:
        return EncodedMessage(encode_smallest_copy(letter))
    record: dict[str, Any] = {}
    if detail is Detail.DIAGNOSTICS:
        note = note and f" ({note})"
        record[bookkeeping.ERROR] = shorten(_describe(error), MAX_ERROR_LENGTH - len(note)) + note
        record[bookkeeping.ERROR_TYPE] = error_type(error)
        record[bookkeeping.ATTEMPTS] = attempts
        # Near the size limit, these must not displace the origin, which a replay needs.
        record[bookkeeping.DEAD_LETTER_QUEUE] = target._uri
        record[bookkeeping.ORIGINAL_TIMESTAMP] = bookkeeping.read_original_timestamp(message)
    record[bookkeeping.ORIGINAL_DESTINATION] = origin.destination._uri
    record[bookkeeping.ORIGINAL_MESSAGE_ID] = bookkeeping.read_original_id(message, origin.destination)
    record[bookkeeping.ORIGINAL_TOPIC] = name_topic(message)
    record |= bookkeeping.record_route(message.annotations)
    record[bookkeeping.ORIGINAL_SUBSCRIPTION] = origin.subscription
    record[bookkeeping.ORIGINAL_CLIENT_ID] = origin.client_id
    letter.properties.update({name: value for name, value in record.items() if value is not None})
    return letter


def error_type(error: BaseException) -> str:
    """Return the name of an exception's class, or of its public base if the class is internal to jmsish."""
    for cls in type(error).__mro__:
        is_exported = cls.__module__ == JMSError.__module__ or cls.__name__ == "DependencyDown"
        if is_exported or not cls.__module__.startswith("jmsish."):
            break
    return cls.__name__


def error_text(error: BaseException) -> str:
    """Return an exception's text, or nothing if the application's ``__str__`` fails."""
    try:
        return str(error)
    except Exception:
        return ""


def name_topic(message: Message) -> str | None:
    """Return the topic to which a message was published. The listener's topic may be only a pattern."""
    destination = message.jms_destination
    return destination._uri if destination is not None and destination.is_topic else None


def copy_data(message: Message, omit_annotations: tuple[str, ...] = ()) -> Message:
    """Return a copy without the record of an earlier retry."""
    copy = copy_for_forwarding(message, omit_annotations)
    for name in message.properties:
        if name.startswith(RETRY_PREFIX):
            del copy.properties[name]
    return copy


def _describe(error: Exception) -> str:
    text = "".join(traceback.format_exception_only(error)).strip()
    if isinstance(error, ExceptionGroup):  # its own text only counts the members
        return f"{text}: {'; '.join(map(_describe, error.exceptions))}"
    cls = type(error)
    if cls.__module__.startswith("jmsish.") and (cls.__name__ == "DeadLetter" or cls.__name__ != error_type(error)):
        return error_type(error) + text.removeprefix(f"{cls.__module__}.{cls.__qualname__}")
    return text


def shorten(text: str, length: int) -> str:
    return text[:length].encode(errors="backslashreplace").decode()[:length]
