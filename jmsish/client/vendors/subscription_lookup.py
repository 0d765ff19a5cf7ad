"""Reads a durable subscription's definition, and whether it holds messages, without changing it.

A link without a source asks the broker for the source of the subscription with that link name. Every link here is
detached without closing, because a close would unsubscribe. Brokers differ:

    bundled             returns the source of the last consumer, and the number of messages
    Broker-J            returns that source, with which a second link can fetch a message that is not delayed. Without
                        a client ID, it picks the source of any earlier connection and restores that definition,
                        which discards the messages; so it is asked only with a client ID
    Artemis             returns the selector and the name of the subscription's queue, but not its topic
    ActiveMQ Classic    drops the selector when it is asked, which discards the messages; so it is never asked
    RabbitMQ            has a queue for it, with the ``declare`` option; see `rabbitmq.subscriptions`
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from jmsish.client import links
from jmsish.client.connection import ClientConnection
from jmsish.client.connection_session import ConnectionSession, ControlLink
from jmsish.client.drain import LinkDrain
from jmsish.client.operations import Procedure
from jmsish.client.subscriptions import Subscription
from jmsish.client.vendors.rabbitmq.provisioner import declare, declarer_of
from jmsish.client.vendors.rabbitmq.subscriptions import TOPIC
from jmsish.codec.states import RELEASED
from jmsish.codec.termini import Source, Target
from jmsish.destination import Destination, Topic, name_on_wire, wire_name
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import ReceiverLink
from jmsish.errors import InvalidDestinationError, JMSError, JMSSecurityError, UnsupportedFeatureError
from jmsish.profiles.profile import DURABLE, MESSAGE_COUNT

_KNOWN_TO_BE_SAFE = ("jmsish", "artemis", "broker-j")


class StoredSubscription(NamedTuple):
    """A durable subscription as the broker has it."""

    topic: Destination | None
    """None if the broker says only that it is not the expected one."""
    selector: str | None
    no_local: bool = False
    has_messages: bool = False
    """Checked only if the subscription is not the expected one."""


class _Probe(ControlLink[ReceiverLink]):
    """A link that can fetch a message, and releases it at once."""

    def __init__(self, session: ConnectionSession, link: ReceiverLink, label: str) -> None:
        super().__init__(session, link, label)
        self._drain = LinkDrain(session.connection)
        self._has_message = False

    def on_credit(self) -> None:
        self._drain.update(self.link)

    def on_delivery(self, delivery: Delivery) -> None:
        self._has_message = True
        self.link.session.disposition(delivery, RELEASED, True)
        self._drain.update(self.link)

    def find_message(self) -> Procedure[bool]:
        for _ in range(2):  # Artemis can answer a drain ahead of a large message.
            self.link.flow(1)
            try:
                yield from self._drain.wait(self._drain.start(self.link), self._session.connection.request_deadline())
            finally:
                self._drain.end()
            if self._has_message:
                break
        return self._has_message

    def leave(self) -> Procedure[None]:
        if self.link.attached:
            self.link.detach(closed=False)
        yield self.detached, self._session.connection.request_deadline()


def look_up_subscription(
    connection: ClientConnection, name: str, topic: Destination, is_expected: Callable[[StoredSubscription], bool]
) -> Procedure[StoredSubscription | None]:
    """Return the durable subscription with this name, or None if there is none.

    Raises:
        UnsupportedFeatureError: The broker cannot tell.
    """
    registry, profile = connection.subscriptions, connection.profile
    if not profile.has(DURABLE):
        return None
    if profile.name not in _KNOWN_TO_BE_SAFE and declarer_of(connection) is None:
        raise UnsupportedFeatureError(f"{profile.title} has no safe way to read a subscription's definition")
    if profile.name == "broker-j" and connection.client_id is None:
        raise UnsupportedFeatureError(f"{profile.title} can read a subscription's definition only with a client ID")
    for consumer in registry.consumers_of(name, durable=True):
        return StoredSubscription(consumer.destination, consumer.selector)
    yield from registry.wait_for_detaches(name)
    if declarer_of(connection) is not None:
        return (yield from _look_up_queue(connection, name, topic))
    link_name = registry.link_name(Subscription(name, durable=True, shared=True), 1)
    try:
        probe = yield from _attach(connection, link_name, None)
    except InvalidDestinationError:
        return None
    except JMSSecurityError as error:
        raise UnsupportedFeatureError(str(error)) from error
    source = probe.link.remote_source
    assert isinstance(source, Source)
    count = (probe.link.remote.properties or {}).get(MESSAGE_COUNT)
    yield from probe.leave()
    stored_topic: Destination | None = Topic(name_on_wire(str(source.address), Topic.kind_byte, connection.prefixes))
    names_queue = profile.name == "artemis" and not source.outcomes
    if names_queue:
        stored_topic = topic if (yield from _has_queue(connection, topic, str(source.address))) else None
    elif source.address == wire_name(topic, connection.prefixes):
        stored_topic = topic
    stored = StoredSubscription(stored_topic, *_read_filters(source))
    if is_expected(stored):
        return stored
    if count is not None:
        return stored._replace(has_messages=bool(count))
    probe = yield from _attach(connection, link_name, None if names_queue else source)
    try:
        has_messages = yield from probe.find_message()
    except BaseException:
        if probe.link.attached:
            probe.link.detach(closed=False)
        raise
    yield from probe.leave()
    return stored._replace(has_messages=has_messages)


def _look_up_queue(connection: ClientConnection, name: str, topic: Destination) -> Procedure[StoredSubscription | None]:
    address = wire_name(topic, connection.prefixes)
    queue = yield from declare(connection, lambda declarer: declarer.subscriptions.find_durable(name, address))
    if queue is None:
        return None
    if (stored := str(queue.arguments.get(TOPIC))) == address:
        return StoredSubscription(topic, None)
    other = Topic(name_on_wire(stored, Topic.kind_byte, connection.prefixes))
    return StoredSubscription(None if other == topic else other, None, has_messages=queue.messages > 0)


def _read_filters(source: Source) -> tuple[str | None, bool]:
    """Return the selector, and whether the source has ``no_local``."""
    selector, no_local = (links._find_filter(name, source.filter or {}) for name in links.jms_filters("", True))
    return None if selector is None else str(getattr(selector, "value", selector)), no_local is not None


def _has_queue(connection: ClientConnection, topic: Destination, queue: str) -> Procedure[bool]:
    """Return whether an Artemis queue belongs to a topic. Only then can its fully qualified name be attached."""
    if "::" in topic.name:  # The consumer names a queue itself, so it replaces nothing.
        return True
    source = Source(address=f"{wire_name(topic, connection.prefixes)}::{queue}", capabilities=(topic.capability,))
    try:
        probe = yield from _attach(connection, connection.unique_name("lookup"), source)
    except InvalidDestinationError:
        return False
    except JMSSecurityError as error:
        raise UnsupportedFeatureError(str(error)) from error
    yield from probe.leave()
    return True


def may_name_subscription(connection: ClientConnection, queue: Destination) -> Procedure[bool]:
    """Return whether an Artemis ``ADDRESS::QUEUE`` may be a subscription. A send to that is accepted, and dropped."""
    is_qualified_queue = "::" in queue.name and not queue.is_topic
    if connection.profile.name != "artemis" or not is_qualified_queue:
        return False
    source = Source(address=queue.name, capabilities=(Topic.capability,))
    try:
        probe = yield from _attach(connection, connection.unique_name("lookup"), source)
    except JMSError as error:
        if error.scope != "link":
            raise
        return "not configured for topic support" not in str(error.description)
    yield from probe.leave()
    return True


def _attach(connection: ClientConnection, link_name: str, source: Source | None) -> Procedure[_Probe]:
    session = connection.subscriptions.session
    capabilities = ("shared", "global") if source is None and connection.client_id is None else ()
    with links.convert_attach_errors(f"to the subscription {link_name[:80]!r}"):
        link = session.begin().receiver(link_name, source=source, target=Target(), desired_capabilities=capabilities)
    probe = _Probe(session, link, f"durable subscription {link_name.partition('|')[0]!r}")
    yield from probe.wait_attached()
    return probe
