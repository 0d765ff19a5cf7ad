"""What `jmsish move` needs from a connection, a producer, a consumer or a message beyond the public API."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Self

import jmsish
from jmsish._api.deadline import Deadline
from jmsish.cli.prefetch import limit_prefetch
from jmsish.client import expiry
from jmsish.client.held import HeldDeliveries
from jmsish.client.traits import Traits
from jmsish.client.vendors.rabbitmq import subscriptions as rabbitmq_subscriptions
from jmsish.client.vendors.rabbitmq.deaths import may_not_survive_return
from jmsish.client.vendors.rabbitmq.provisioner import queues_of
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.termini import Target
from jmsish.destination import wire_name
from jmsish.engine.delivery import Delivery


def traits_of(connection: jmsish.Connection) -> Traits:
    return connection._core.vendor


def is_direct(connection: jmsish.Connection) -> bool:
    """Return whether the peer is the broker itself, and no router."""
    return connection._core.is_direct


def resolve(connection: jmsish.Connection, destination: jmsish.Destination) -> str:
    """Return a destination's address, with the connection's prefix."""
    return wire_name(destination, connection._core.prefixes)


def count_messages(connection: jmsish.Connection, queue: jmsish.Queue, timeout: float) -> jmsish.QueueInfo | None:
    """Return a queue's counts, or None if the broker does not give them within ``timeout`` seconds."""
    core = connection._core
    with suppress(jmsish.JMSError):
        return connection._driver.run(Deadline(core, timeout).bound(core.administration.describe(queue)))
    return None


def find_rabbitmq_queues(
    connection: jmsish.Connection, topic: jmsish.Destination, subscription: str, client_id: str | None
) -> list[str] | None:
    """Return the queues that ``declare=True`` has made for a subscription, or None on any broker but RabbitMQ 4."""
    manager = queues_of(connection._core)
    if manager is None:
        return None
    lookup = rabbitmq_subscriptions.find_queues(manager, client_id, subscription, resolve(connection, topic))
    return connection._driver.run(lookup)


def create_browser(session: jmsish.Session, queue: jmsish.Queue, selector: str | None) -> jmsish.QueueBrowser:
    """Create a browser of a queue that the option ``declare`` must not create."""
    return session.create_browser(queue._as_existing(), selector)


def is_exchange(connection: jmsish.Connection, producer: jmsish.MessageProducer) -> bool:
    """Return whether a producer's queue has turned out to be an exchange, as the bundled broker says in its attach."""
    if connection.metadata.remote_properties.get("product") != "jmsish" or not is_direct(connection):
        return False
    link = producer._core.link
    granted = None if link is None else link.remote_target
    return isinstance(granted, Target) and jmsish.Queue.capability not in granted.capabilities


def discards_unroutable(producer: jmsish.MessageProducer) -> bool:
    """Return whether the broker's attach says that the target discards what it cannot route, as Broker-J's does."""
    link = producer._core.link
    granted = None if link is None else link.remote_target
    return isinstance(granted, Target) and "DISCARD_UNROUTABLE" in granted.capabilities


def is_malformed(message: jmsish.Message) -> bool:
    """Return whether a message stands for one that could not be decoded."""
    return message._source is None


def is_dead_letter(message: jmsish.Message, queue: jmsish.Queue) -> bool:
    """Return whether a message, or the name of its queue, shows that a broker has dead-lettered it."""
    return message._source is not None and expiry.is_dead_letter(message._source, queue)


class HoldingConsumer:
    """Receives messages without consuming them. At the end of its block, it releases those that were not accepted."""

    def __init__(
        self, session: jmsish.Session, queue: jmsish.Queue, selector: str | None, prefetch: int | None
    ) -> None:
        self._driver = session._driver
        self._consumer = session.create_consumer(queue._as_existing(), selector, prefetch=prefetch)
        # By default, a consumer returns malformed messages as undeliverable, and RabbitMQ then deletes them.
        self._consumer.include_unreadable = True
        self._held = HeldDeliveries(self._consumer._core, on_loss=lambda: None)
        self._unaccepted: dict[Delivery, None] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(jmsish.JMSError):  # if the connection is lost, the broker requeues them anyway
            self._driver.call(self._give_back)
            self._consumer.close()

    def _give_back(self) -> None:
        self._held.mark_unread(list(self._unaccepted))
        self._held.stop_holding()  # Otherwise RabbitMQ is told to count the release as a worker's.

    def limit_prefetch(self, wanted: int) -> None:
        limit_prefetch(self._consumer, wanted)

    def take(self) -> jmsish.Message | None:
        """Return the next message, or None at the end of the queue."""
        message = self._consumer.receive_no_wait()
        if message is not None:
            self._unaccepted[self._held.received.popleft()] = None
        return message

    def leave_latest(self, message: jmsish.Message) -> None:
        """Note that the latest message stays. The whole queue may do so, so keep its content only for a copy."""
        source, connection = message._source, self._consumer._core.session.connection
        if not (isinstance(source, ReceivedMessage) and may_not_survive_return(connection, source)):
            self.latest.payload = b""
        self.latest.context = None

    @property
    def latest(self) -> Delivery:
        """The delivery of the message that `take` has just returned."""
        return next(reversed(self._unaccepted))

    def acknowledge(self, deliveries: Sequence[Delivery]) -> None:
        """Remove messages from the queue, in a session without transactions."""
        self._driver.call(self._settle, deliveries)
        self._driver.flush()
        self._driver.poll()

    def _settle(self, deliveries: Sequence[Delivery]) -> None:
        for delivery in deliveries:
            if self._held.accept([delivery]):
                del self._unaccepted[delivery]
        self._consumer._core.session.deliveries.acknowledge(None)

    def accept(self) -> bool:
        """Add the latest message to the next commit. Return False if that can no longer succeed."""
        is_accepted: bool = self._driver.call(self._held.accept, [self.latest])
        if is_accepted:
            self._unaccepted.popitem()
        return is_accepted
