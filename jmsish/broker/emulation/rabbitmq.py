"""Emulates RabbitMQ 4 with quorum queues, and RabbitMQ 3 with its AMQP 1.0 plugin.

Error texts follow the real broker's.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from urllib.parse import unquote

from jmsish.broker.common.annotations import annotated, rewrite_head
from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.rabbitmq_exchanges import RabbitMQExchanges
from jmsish.broker.emulation.rabbitmq_management import Declaration, RabbitMQManagement
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.management.node import ManagementNode, RequestSink
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.message_parser import address_of, subject_of
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.settlement import TOO_MANY_ATTEMPTS, Settlement
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import DECODE_ERROR, INVALID_FIELD, NOT_FOUND, NOT_IMPLEMENTED
from jmsish.codec.message import Header, encode_header, split_header
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import sort_sections
from jmsish.codec.states import MODIFIED_FAILED, RELEASED, AmqpError, DeliveryState, Modified, Released
from jmsish.codec.termini import Source, Target
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.engine.session import EngineSession

_SETTLED: Final = 1
"""The sender settle mode in which messages are sent pre-settled."""


class RabbitMQ3Nodes(EmulatedNodes):
    """Resolves RabbitMQ's version 1 addresses, such as ``/queue/NAME``, which create queues on demand."""

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        match _split(address):
            case [name] | ["", "queue", name] | ["", "amq", "queue", name]:
                return super().resolve(name, QUEUE, permissions)
            case ["", "topic", key]:
                return Topic(self.exchanges.topic, key)
            case ["", "exchange", name, key]:
                return self._resolve_exchange(name, key)
            case ["", "exchange", name]:  # The subject of a sent message is its routing key.
                return self._resolve_exchange(name, "" if self.is_resolving_source else None)
            case ["", "queue"]:
                raise self.emulation.unsupported("the address '/queue', which routes by subject")
        raise Rejection(INVALID_FIELD, f"unknown_destination: {address!r}")

    def _resolve_exchange(self, name: str, key: str | None = "") -> Topic:
        exchange = self.exchanges.get(name)
        if exchange is None:
            raise Rejection(NOT_FOUND, f"no exchange {name!r} in vhost '/'")
        return Topic(exchange, key)


class RabbitMQNodes(RabbitMQ3Nodes):
    """Also resolves version 2 addresses, such as ``/queues/NAME``, which never create queues."""

    def __init__(self, *arguments: Any) -> None:
        self.declarations: dict[Queue, Declaration] = {}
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

    def delete(self, queue: Queue) -> None:
        self.declarations.pop(queue, None)
        super().delete(queue)

    def forward_expired(self, queue: Queue, entry: Entry) -> None:
        """Move a message on from a declared queue with a dead-letter routing key, unchanged but for its ttl."""
        if queue not in self.declarations or not queue.settings.expiry_address or not entry.payload:
            super().forward_expired(queue, entry)
        else:
            target = self.move_target(queue.settings.expiry_address)
            payload = _with_route(_with_ttl(entry.payload, None), "", target.name)
            target.append(payload, entry.block.level.priority)


def _with_route(payload: bytes, exchange: str, key: str) -> bytes:
    """Annotate a message with its exchange and routing key. A queue is reached through the exchange without a name."""
    return annotated(payload, {"x-exchange": exchange, "x-routing-key": key})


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


def _with_ttl(payload: bytes, milliseconds: int | None) -> bytes:
    def replace_header(head: bytes) -> bytes:
        header, end = split_header(head)
        return encode_header((header or Header())._replace(ttl=milliseconds)) + head[end:]

    return rewrite_head(payload, replace_header)


def _split(address: str) -> list[str]:
    return [unquote(part) for part in address.split("/")]


class QuorumSettlement(Settlement):
    """Counts every requeue toward ``max_delivery_attempts``, as a quorum queue does.

    This includes a release, which leaves the delivery count in the message's header unchanged.
    """

    __slots__ = ()

    def apply(self, consumer: Consumer, entry: Entry, outcome: DeliveryState) -> bool:
        if isinstance(outcome, Released) or (isinstance(outcome, Modified) and not outcome.delivery_failed):
            history = entry.ensure_history()
            history.attempts += 1
            if 0 < consumer.queue.settings.max_delivery_attempts <= history.attempts:
                self.mark_dead(consumer.queue, entry, TOO_MANY_ATTEMPTS, None)
                return True
        return super().apply(consumer, entry, outcome)

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        super().apply_default(consumer, entry, MODIFIED_FAILED, seen=True)


class RabbitMQConnection(EmulatedConnection):
    """A connection to RabbitMQ 4, which ignores selectors and refuses messages without a body."""

    _nodes: RabbitMQNodes

    def request_node(self, address: str | None) -> ManagementNode | None:
        if address != "/management":
            return super().request_node(address)
        if self._nodes.attaching is not None and not (self._nodes.attaching.remote_properties or {}).get("paired"):
            raise self.emulation.unsupported("the management address '/management' without a link pair")
        return RabbitMQManagement(self.broker, self._nodes, self._nodes.declarations, self._nodes.managed_exchanges)

    def _check_terminus(self, terminus: Source | Target) -> None:
        if "rabbitmq:volatile-queue" in terminus.capabilities:
            raise self.emulation.unsupported("direct reply-to (rabbitmq:volatile-queue)")
        if terminus.dynamic and "temporary-queue" not in terminus.capabilities:
            raise Rejection(NOT_IMPLEMENTED, f"Dynamic {type(terminus).__name__.lower()} not supported")

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Apply no filter and echo none in the attach response: RabbitMQ applies filters to streams only."""
        return Filters(granted={})

    def _accept_message(self, handler: IncomingLink, delivery: Delivery) -> None:
        if isinstance(handler.sink, RequestSink):  # RabbitMQ's own Python client puts the body first.
            delivery.payload = sort_sections(delivery.payload)
        if not ReceivedMessage(delivery.payload).body_section():
            raise Rejection(DECODE_ERROR, "message has no body")
        declaration = None if handler.queue is None else self._nodes.declarations.get(handler.queue)
        if declaration is not None and (ttl := declaration.arguments.get("x-message-ttl")):
            delivery.payload = _with_ttl(delivery.payload, ttl)
        with suppress(ValueError):  # The link rejects a message that cannot be read, with the usual error.
            if handler.sink is None and (route := _find_route(handler, delivery.payload)) is not None:
                delivery.payload = _with_route(delivery.payload, *route)
        handler.posted(delivery)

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
            if (
                queue in self._nodes.declarations
                and self._nodes.declarations[queue].auto_delete
                and not queue.consumers
            ):
                self._nodes.delete(queue)

    def end(self, reason: str = "the connection was lost") -> None:
        super().end(reason)
        for queue in [queue for queue in self._nodes.declarations if queue.owner is self]:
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
        if link.is_sender and isinstance(link.remote_source, Source) and link.remote_snd_settle_mode != _SETTLED:
            link.remote_source = replace(link.remote_source, default_outcome=RELEASED)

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
