"""Emulates RabbitMQ 4, and RabbitMQ 3 with its AMQP 1.0 plugin.

Error texts follow the real broker's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from urllib.parse import unquote

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import TEMPORARY
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.rabbitmq_dead_letters import DeadLetterRouter
from jmsish.broker.emulation.rabbitmq_delivery import RabbitMQLink, StoredRabbitMQLink
from jmsish.broker.emulation.rabbitmq_exchanges import RabbitMQExchanges
from jmsish.broker.emulation.rabbitmq_management import RabbitMQManagement
from jmsish.broker.emulation.rabbitmq_messages import as_published, with_route
from jmsish.broker.emulation.rabbitmq_policy import hides_wildcard
from jmsish.broker.emulation.rabbitmq_queue import RabbitMQQueue, declaration_of
from jmsish.broker.exchanges.bindings import TargetQueues
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.links.transactions import Sink, enqueue, queues_of
from jmsish.broker.management.node import ManagementNode, RequestSink
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.queues.entries import Arrival, Entry
from jmsish.broker.queues.message_parser import address_of, subject_of
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.broker.server.broker import Broker
from jmsish.broker.server.connection import ServerConnection
from jmsish.codec.conditions import (
    DECODE_ERROR,
    INVALID_FIELD,
    NOT_FOUND,
    NOT_IMPLEMENTED,
    PRECONDITION_FAILED,
    UNAUTHORIZED_ACCESS,
)
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import sort_sections
from jmsish.codec.states import RELEASED, AmqpError, Modified
from jmsish.codec.termini import Source, Target
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.engine.session import EngineSession

_SETTLED: Final = 1
"""The sender settle mode in which messages are sent pre-settled."""
_CHARACTER: Final = r"(?:[A-Za-z0-9!$&'()*+,.:;=@_~-]|%[0-9A-Fa-f]{2})"
"""A character of a path segment (RFC 3986, 3.3)."""
_VERSION_2: Final = re.compile(
    rf"/queues/{_CHARACTER}+|/exchanges/(?!amq\.default(?:/|$)){_CHARACTER}+(?:/{_CHARACTER}*)?"
)


class RabbitMQ3Nodes(EmulatedNodes):
    """Resolves RabbitMQ's version 1 addresses, such as ``/queue/NAME``, which create queues on demand."""

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        match _split(address):
            case [name] | ["", "queue", name] | ["", "amq", "queue", name]:
                return super().resolve(name, QUEUE, permissions)
            case ["", "topic", key]:
                self._check_wildcards(address, permissions)
                return Topic(self.exchanges.topic, key)
            case ["", "exchange", name, key]:
                topic = self._resolve_exchange(name, key)
                if topic.exchange.type == TOPIC:
                    self._check_wildcards(address, permissions)
                return topic
            case ["", "exchange", name]:  # The subject of a sent message is its routing key.
                return self._resolve_exchange(name, "" if self.is_resolving_source else None)
            case ["", "queue"]:
                raise self.emulation.unsupported("the address '/queue', which routes by subject")
        raise Rejection(INVALID_FIELD, f"unknown_destination: {address!r}")

    def _check_wildcards(self, address: str, permissions: Permissions) -> None:
        """Refuse an encoded ``#`` that the policy has taken for any one word, unless it allows several words there."""
        if self.is_resolving_source and hides_wildcard(permissions.sources, address):
            raise Rejection(UNAUTHORIZED_ACCESS, f"receiving from every topic of {unquote(address)!r} is not permitted")

    def _resolve_exchange(self, name: str, key: str | None = "") -> Topic:
        exchange = self.exchanges.get(name)
        if exchange is None:
            raise Rejection(NOT_FOUND, f"no exchange {name!r} in vhost '/'")
        return Topic(exchange, key)


class RabbitMQNodes(RabbitMQ3Nodes):
    """Also resolves version 2 addresses, such as ``/queues/NAME``, which never create queues."""

    def __init__(self, *arguments: Any) -> None:
        self.dead_letters = DeadLetterRouter(self)
        self.managed_exchanges = RabbitMQExchanges(self)
        super().__init__(*arguments)

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        match _split(address):
            case ["", "queues", name] | ["", "amq", "queue", name] if name:
                if name in self.queues:
                    return self.queues[name]
                if self.attaching is not None:
                    raise Rejection(NOT_FOUND, f"no queue {name!r} in vhost '/'")
                return Topic(self.exchanges.nameless, name)  # An anonymous send is released as unroutable.
            case ["", "exchanges", name, *keys] if name and len(keys) <= 1 and not self.is_resolving_source:
                return self._resolve_exchange(name, *keys)
        return super().resolve(address, kind, permissions)

    def _dispose_of(self, queue: Queue, entry: Entry, name: str, reason: str, error: AmqpError | str | None) -> None:
        """Use the queue's dead-letter exchange, unless a setting of the bundled broker names a target."""
        if name or declaration_of(queue).dead_letter_exchange is None or queue.has_deleted(entry) or not entry.payload:
            super()._dispose_of(queue, entry, name, reason, error)
        else:
            assert isinstance(queue, RabbitMQQueue)
            self.dead_letters.publish(queue, entry.payload, reason, queue.read_delivery_count(entry))


def _find_route(handler: IncomingLink, payload: bytes) -> tuple[str, str] | None:
    """Return the exchange and the routing key of an incoming message, or None if RabbitMQ would not route it.

    On an anonymous link, RabbitMQ routes only version 2 addresses.
    """
    if handler.queue is not None:
        return "", handler.queue.name
    if (topic := handler.topic) is not None:
        return topic.exchange.name, subject_of(payload) if topic.key is None else topic.key
    match _split(address_of(payload)[0] or ""):
        case ["", "queues", name]:
            return "", name
        case ["", "exchanges", name]:
            return name, ""
        case ["", "exchanges", name, key]:
            return name, key
    return None


def _split(address: str) -> list[str]:
    return [unquote(part) for part in address.split("/")]


class RabbitMQConnection(EmulatedConnection):
    """A connection to RabbitMQ 4, which ignores selectors and refuses messages without a body."""

    _nodes: RabbitMQNodes

    def __init__(self, broker: Broker, *arguments: Any) -> None:
        super().__init__(broker, *arguments)
        self.outgoing_link_class = RabbitMQLink if broker.store is None else StoredRabbitMQLink

    def request_node(self, address: str | None) -> ManagementNode | None:
        if address != "/management":
            return super().request_node(address)
        if self._nodes.attaching is not None and not (self._nodes.attaching.remote.properties or {}).get("paired"):
            raise self.emulation.unsupported("the management address '/management' without a link pair")
        return RabbitMQManagement(self.broker, self._nodes, self._nodes.managed_exchanges)

    def _check_terminus(self, terminus: Source | Target) -> None:
        if "rabbitmq:volatile-queue" in terminus.capabilities:
            raise self.emulation.unsupported("direct reply-to (rabbitmq:volatile-queue)")
        if terminus.dynamic and "temporary-queue" not in terminus.capabilities:
            raise Rejection(NOT_IMPLEMENTED, f"Dynamic {type(terminus).__name__.lower()} not supported")
        address = terminus.address or ""
        if address.startswith(("/queues/", "/exchanges/")) and not _VERSION_2.fullmatch(address):
            raise Rejection(INVALID_FIELD, f'Attach refused: {{bad_address_string,<<"{address}">>}}')

    def _find_address_error(self, handler: IncomingLink, payload: bytes) -> AmqpError | None:
        """Return an error for a message on an anonymous link whose ``to`` is not a valid version 2 address."""
        if handler.queue is not None or handler.topic is not None:
            return None
        address, _ = address_of(payload)
        if address is None or _VERSION_2.fullmatch(address):
            return None
        # The bundled broker's own nodes have no address of that form.
        if address.startswith(TEMPORARY) or self.request_node(address) is not None:
            return None
        return AmqpError(PRECONDITION_FAILED, f"bad 'to' address string: {address}")

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Apply no filter and echo none in the attach response: RabbitMQ applies filters to streams only."""
        return Filters(granted={})

    def _accept_message(self, handler: IncomingLink, delivery: Delivery) -> None:
        if isinstance(handler.sink, RequestSink):  # RabbitMQ's own Python client puts the body first.
            delivery.payload = sort_sections(delivery.payload)
        if not ReceivedMessage(delivery.payload).body_section():
            raise Rejection(DECODE_ERROR, "message has no body")
        with suppress(ValueError):  # The link rejects a message that cannot be read, with the usual error.
            if handler.sink is None:
                if (error := self._find_address_error(handler, delivery.payload)) is not None:
                    handler.reject(delivery, error)
                    return
                delivery.payload = as_published(delivery.payload)
                if (route := _find_route(handler, delivery.payload)) is not None:
                    delivery.payload = with_route(delivery.payload, *route)
        handler.posted(delivery)

    def on_overflow(self, target: Sink, arrival: int | Arrival, payload: bytes) -> None:
        """Give a message that ``x-max-length`` has refused to its other queues. Its sender still gets the refusal."""
        queues = queues_of(target)
        full = [queue for queue in queues if isinstance(queue, RabbitMQQueue) and queue.refuses()]
        if not full:
            return
        others = TargetQueues(tuple(queue for queue in queues if queue.capacity_error(1, len(payload)) is None))
        if self.broker.store is None:
            enqueue(others, arrival, payload)
        elif others.queues:
            host: ServerConnection = self
            self.broker.store.send(host, (others, arrival, payload), lambda error: None)
        for queue in full:
            self._nodes.dead_letters.publish_refused(queue, payload)

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        handler = link.context
        super()._detached(link, closed, error)
        self._delete_abandoned([handler])

    def _clean_up_session(self, session: EngineSession) -> None:
        handlers = list(session.context)
        super()._clean_up_session(session)
        self._delete_abandoned(handlers)

    def _delete_abandoned(self, handlers: list[Any]) -> None:
        """Delete the auto-delete queues that have lost their last consumer with these links."""
        for queue in {handler.queue for handler in handlers if isinstance(handler, OutgoingLink)}:
            if declaration_of(queue).auto_delete and not queue.consumers and not queue.deleted:
                self._nodes.delete(queue)

    def end(self, reason: str = "the connection was lost") -> None:
        super().end(reason)
        for queue in [queue for queue in self._nodes.queues.values() if queue.owner is self]:
            self._nodes.delete(queue)


class RabbitMQ3Connection(EmulatedConnection):
    """A connection to RabbitMQ 3, which ends the whole session on any unsupported request."""

    def refuse(self, link: Link, error: AmqpError) -> None:
        self._end_session(link.session, error)

    def _check_terminus(self, terminus: Source | Target) -> None:
        if terminus.dynamic:
            raise Rejection(NOT_IMPLEMENTED, "Dynamic sources not supported")
        if isinstance(terminus, Target) and terminus.address is None:
            raise Rejection(INVALID_FIELD, "address_not_utf8_string")

    def _drop_ignored_settings(self, link: Link) -> None:
        super()._drop_ignored_settings(link)
        if link.is_sender and isinstance(link.remote_source, Source) and link.remote.snd_settle_mode != _SETTLED:
            link.remote = replace(link.remote, source=replace(link.remote_source, default_outcome=RELEASED))

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Echo every filter in the attach response, as if it were in effect, but apply none."""
        return Filters(granted=dict(requested or {}))

    def _flowed(self, link: Link, properties: Mapping[Any, Any] | None) -> None:
        if link.is_sender and link.drain:
            self._end_session(link.session, AmqpError("amqp:internal-error", "function_clause: send_drained"))
        else:
            super()._flowed(link, properties)

    def _on_outcome(self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool) -> None:
        if not isinstance(state, Modified):
            super()._on_outcome(session, deliveries, state, settled)
            return
        # Ending the session requeues only unsettled deliveries, so release settled ones first.
        if settled:
            super()._on_outcome(session, deliveries, RELEASED, settled)
        self._end_session(session, AmqpError(INVALID_FIELD, "Unrecognised state"))

    def _end_session(self, session: EngineSession, error: AmqpError) -> None:
        if session in self._sessions:
            self._sessions.remove(session)
            session.end(error)
            self._clean_up_session(session)
