"""What a product must provide for the queue operations of a template and of the commands."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass

from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Procedure
from jmsish.client.queue_settings import RequestedSettings
from jmsish.client.request_client import RequestClient
from jmsish.destination import Destination, wire_name
from jmsish.errors import IllegalStateError, InvalidDestinationError


@dataclass(frozen=True, slots=True)
class QueueInfo:
    """The counts of a queue at one moment, from ``JMSTemplate.queue_info``. None means that the broker does not say.

    Attributes:
        available: The number of messages that are ready for delivery.
        acquired: The number of messages that consumers have received or prefetched, but not acknowledged. RabbitMQ
            does not say.
        delayed: The number of messages that wait for their delivery time or for a redelivery delay to end. RabbitMQ
            does not say.
        consumer_count: The number of attached consumers. RabbitMQ does not say for a stream.
    """

    available: int
    acquired: int | None
    delayed: int | None
    consumer_count: int | None


class QueueAdmin(ABC):
    """One product's operations on queues, for one connection until it is lost. Each `name` is from `resolve`."""

    client: RequestClient

    def __init__(self, connection: ConnectionContext) -> None:
        self.connection = connection

    def resolve(self, queue: Destination) -> str:
        """Return the broker's own name for a queue. A ``queue_prefix`` applies, as it does to a send."""
        return wire_name(queue, self.connection.prefixes)

    @abstractmethod
    def describe(self, name: str) -> Procedure[QueueInfo | None]:
        """Return a queue's counts, or None if it is missing."""

    @abstractmethod
    def declare(self, name: str, settings: RequestedSettings) -> Procedure[bool]:
        """Create a durable queue, and return True. Return False if the queue exists.

        Raises:
            IllegalStateError: The queue exists, and the broker shows that it lacks one of the settings.
            UnsupportedFeatureError: The broker cannot honour a setting.
        """

    @abstractmethod
    def purge(self, name: str, *, spares_delayed: bool) -> Procedure[int]:
        """Remove the messages that no consumer holds, and return their number.

        Raises:
            InvalidDestinationError: The queue is missing.
            UnsupportedFeatureError: The broker cannot spare the queue's delayed messages.
        """

    @abstractmethod
    def delete(self, name: str) -> Procedure[bool]:
        """Delete a queue, and return True. Return False if it is missing. Raise `in_use_error` if it has a consumer."""


def missing_error(name: str) -> InvalidDestinationError:
    return InvalidDestinationError(f"there is no queue {name!r}", scope="link")


def in_use_error(name: str) -> IllegalStateError:
    return IllegalStateError(f"cannot delete the queue {name!r}: it has a consumer; close that first", scope="link")
