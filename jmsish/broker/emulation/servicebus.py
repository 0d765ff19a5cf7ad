"""Emulates Azure Service Bus: the addresses of its entities (queues and topics), tokens, batches and locks.

This follows Microsoft's documentation and Python SDK. It has not been compared with the service.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final
from uuid import uuid4

from jmsish.broker.common.annotations import annotated, for_delivery
from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.config.settings import DEFAULT_SETTINGS
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.message_parser import data_sections
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import FRAME_OVERHEAD, OutgoingLink
from jmsish.broker.links.transactions import ROLLBACK
from jmsish.broker.management.interfaces import ManagedConnection
from jmsish.broker.management.node import ManagementNode
from jmsish.broker.nodes.registry import Topic
from jmsish.broker.persistence.outgoing import StoredOutgoingLink
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import ACQUIRED, Entry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.settlement import TOO_MANY_ATTEMPTS, Settlement
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.broker.server.broker import Broker
from jmsish.codec import DecodeError, encode, encode_described
from jmsish.codec.conditions import NOT_FOUND, RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.message import Header, encode_message
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import APPLICATION_PROPERTIES, PROPERTIES, offset_after
from jmsish.codec.states import (
    MODIFIED_FAILED,
    RELEASED,
    AmqpError,
    DeliveryState,
    Modified,
    Rejected,
    TransactionalState,
)
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.engine.session import EngineSession
from jmsish.message.fields import AMQP_VALUE, MESSAGE_ID, REPLY_TO
from jmsish.profiles.shared_access import SAS_TOKEN, WEB_TOKEN, token_expiry
from jmsish.types import Int, Timestamp

_CBS: Final = "$cbs"
_DEAD_LETTER_SUFFIX: Final = "/$deadletterqueue"
_NAMESPACE_URL: Final = re.compile(r"^(amqps?|sb)://[^/]*/")
_SETTLE_FIRST: Final = 0
_LOCK_SECONDS: Final = 60
"""The default lock duration of a queue or subscription."""
_LOCK_LOST: Final = AmqpError("com.microsoft:message-lock-lost", "the lock on the message has expired", {})
_BATCH_FORMAT: Final = 0x80013700
"""The message format of a transfer whose data sections each hold an encoded message."""


class ServiceBusNodes(EmulatedNodes):
    """Resolves entity paths and URLs. A topic is an exchange, and a subscription is a queue bound to it."""

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        path = _NAMESPACE_URL.sub("", address)
        queue = None if kind == TOPIC else self._find_queue(path)
        if queue is not None:
            return queue
        if "/$transfer/" in path.lower():
            raise self.emulation.unsupported(f"transfer dead-letter queues ({path!r})")
        if path.lower().endswith(_DEAD_LETTER_SUFFIX):
            parent = self._find_queue(path[: -len(_DEAD_LETTER_SUFFIX)])
            if parent is not None and not parent.name.endswith(_DEAD_LETTER_SUFFIX):
                return self._create(parent.name + _DEAD_LETTER_SUFFIX, DEFAULT_SETTINGS)
        if "/subscriptions/" in path.lower():
            advice = "declare a queue of that name and bind it to the topic's exchange"
            raise Rejection(NOT_FOUND, f"there is no subscription {path!r}: {advice}")
        return super().resolve(path, TOPIC if self.exchanges.get(path) is not None else kind, permissions)

    def dead_letter(self, queue: Queue, entry: Entry, reason: str, error: AmqpError | str | None) -> None:
        """Add ``DeadLetterReason``, and any other details of a rejection, to the application properties."""
        details: Mapping[Any, Any] | None = error.info if isinstance(error, AmqpError) else None
        if reason == TOO_MANY_ATTEMPTS:
            details = {"DeadLetterReason": "MaxDeliveryCountExceeded"}
        if details and entry.payload:
            with suppress(DecodeError):
                queue.replace_payload(entry, _with_properties(entry.payload, details))
        super().dead_letter(queue, entry, reason, error)

    def _find_queue(self, path: str) -> Queue | None:
        """Look up a queue, ignoring case as Service Bus does."""
        if path in self.queues:
            return self.queues[path]
        return next((queue for name, queue in self.queues.items() if name.lower() == path.lower()), None)


def _with_properties(payload: bytes, added: Mapping[Any, Any]) -> bytes:
    message = ReceivedMessage(payload)
    properties = message.application_properties()
    properties.update((str(name), value) for name, value in added.items() if value is not None)
    start, end = (offset_after(payload, section, message.bare) for section in (PROPERTIES, APPLICATION_PROPERTIES))
    return payload[:start] + encode_described(APPLICATION_PROPERTIES, encode(properties)) + payload[end:]


class _ServiceBusRequestNode(ManagementNode):
    """A request-response node: ``$cbs`` (claims-based security), which accepts tokens, or an entity's ``$management``.

    Requests to either node change nothing in the emulation, so ``check`` requires no permissions. ``handle`` takes a
    request and returns the application properties of the response.
    """

    def __init__(self, broker: Broker, address: str, handle: Callable[[ReceivedMessage], dict[str, Any]]) -> None:
        super().__init__(broker)
        self._address = address
        self._handle = handle

    def check(self, connection: ManagedConnection, *, receives: bool) -> None:
        pass

    def execute(self, connection: ManagedConnection, payload: bytes) -> tuple[str | None, bytes]:
        request = ReceivedMessage(payload)
        try:
            request.check()
            status = self._handle(request)
        except DecodeError:
            return None, b""
        reply_to = request.property(REPLY_TO)
        if not isinstance(reply_to, str):
            reply_to = self._address  # The SDK sets no reply-to, and uses the node's address as its link target.
        return reply_to, encode_message(
            header=Header(),
            properties=[None, None, reply_to, None, None, request.property(MESSAGE_ID)],
            application_properties=status,
            body=(AMQP_VALUE, None),
        )


def _check_token(request: ReceivedMessage, now: float) -> tuple[HTTPStatus, str]:
    """Check the type and expiry of a token. The signature is not verified, because the emulation has no keys."""
    properties = request.application_properties()
    section, token = request.body()
    if properties.get("operation") != "put-token" or not isinstance(properties.get("name"), str):
        return HTTPStatus.BAD_REQUEST, "expected the operation put-token with a name"
    if properties.get("type") not in (SAS_TOKEN, WEB_TOKEN) or section != AMQP_VALUE or not isinstance(token, str):
        return HTTPStatus.BAD_REQUEST, f"expected a string token of type {SAS_TOKEN} or {WEB_TOKEN}"
    expiry = token_expiry(token)
    if expiry is not None and expiry <= now:
        return HTTPStatus.UNAUTHORIZED, "ExpiredToken: the token has expired"
    return HTTPStatus.ACCEPTED, "Accepted"


class _PeekLockLink(OutgoingLink):
    """A consumer's link in peek-lock mode: a message that is not settled within ``_LOCK_SECONDS`` is requeued.

    Each delivery tag is a UUID, because the Azure SDKs read it as the lock token.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._locks: deque[tuple[float, Entry]] = deque()
        """(expiry, message) pairs in order of expiry. A timer is set whenever there are any."""

    def deliver(self, entry: Entry) -> None:
        payload, history, now = entry.payload, entry.history, self.connection.broker.now()
        if history is not None:
            payload = for_delivery(payload, history.count, history.expires, now)
        expiry = now + _LOCK_SECONDS
        payload = annotated(payload, {"x-opt-locked-until": Timestamp(int(expiry * 1000))})
        if self.presettled or self.transaction is not None or len(payload) > self._max_size:
            super().deliver(entry)
            return
        self.connection.schedule_output()
        self.connection.output_space -= len(payload) + FRAME_OVERHEAD
        self.link.send(payload, context=entry, tag=uuid4().bytes)
        if not self._locks:
            self.connection.broker.call_at(expiry, self)
        while self._locks and self._locks[0][1].state != ACQUIRED:
            self._locks.popleft()
        self._locks.append((expiry, entry))

    def is_locked(self, entry: Entry) -> bool:
        """Return whether ``on_timer`` has yet to end this message's lock."""
        return any(locked is entry for _, locked in self._locks)

    def on_timer(self, now: float) -> None:
        """Requeue the messages whose locks have expired, unless they already have an outcome in a transaction."""
        broker = self.connection.broker
        while self._locks and self._locks[0][0] <= now:
            _, entry = self._locks.popleft()
            if entry.state == ACQUIRED and entry.enlistment is None:
                broker.settlement.apply(self, entry, MODIFIED_FAILED)
        if self._locks:
            broker.call_at(self._locks[0][0], self)


class _StoredPeekLockLink(StoredOutgoingLink, _PeekLockLink):
    """A peek-lock link of a broker that has a message store."""


class ServiceBusSettlement(Settlement):
    """Leaves a rolled-back message locked, so that later ones overtake it.

    The test TransactionalCompleteRollback of Microsoft's .NET SDK completes such a message without receiving it again.
    """

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        if not (seen and isinstance(consumer, _PeekLockLink) and consumer.is_locked(entry)):
            super().apply_default(consumer, entry, default, seen=seen)


class ServiceBusConnection(EmulatedConnection):
    """A connection to Service Bus. It refuses Service Bus message sessions, deferral and ``$management`` requests."""

    def __init__(self, broker: Broker, *arguments: Any) -> None:
        super().__init__(broker, *arguments)
        self.outgoing_link_class = _PeekLockLink if broker.store is None else _StoredPeekLockLink

    def request_node(self, address: str | None) -> ManagementNode | None:
        if address == _CBS:
            return _ServiceBusRequestNode(self.broker, address, self._put_token)
        if address is not None and address.endswith("/$management"):
            return _ServiceBusRequestNode(self.broker, address, self._refuse_operation)
        return super().request_node(address)

    def _put_token(self, request: ReceivedMessage) -> dict[str, Any]:
        status, description = _check_token(request, self.broker.now())
        return {"status-code": Int(status), "status-description": description}

    def _refuse_operation(self, request: ReceivedMessage) -> dict[str, Any]:
        operation = request.application_properties().get("operation")
        error = self.emulation.unsupported(f"the operation {operation!r}").error
        status = Int(HTTPStatus.NOT_IMPLEMENTED)
        return {"statusCode": status, "statusDescription": error.description, "errorCondition": error.condition}

    def _drop_ignored_settings(self, link: Link) -> None:
        super()._drop_ignored_settings(link)
        if not link.is_sender:
            # The SDK's sender requests "settle second", but then waits for the broker to settle first.
            link.remote = replace(link.remote, rcv_settle_mode=_SETTLE_FIRST)

    def _accept_message(self, handler: IncomingLink, delivery: Delivery) -> None:
        batch = data_sections(delivery.payload) if delivery.message_format == _BATCH_FORMAT else []
        messages, queue = batch or [delivery.payload], handler.queue
        reason = None if queue is None else queue.capacity_error(len(messages), sum(map(len, messages)))
        if reason is not None:
            # The SDK raises IndexError for a rejection that omits the optional info field.
            handler.reject(delivery, AmqpError(RESOURCE_LIMIT_EXCEEDED, reason, {}))
        elif batch:
            self._accept_batch(handler, delivery, batch)
        else:
            handler.posted(delivery)

    def _accept_batch(self, handler: IncomingLink, delivery: Delivery, messages: list[bytes]) -> None:
        """Enqueue the messages that were sent together in one batch transfer.

        The batch is a single delivery, so only one outcome can be reported: that of the last message. The others are
        treated as pre-settled, so a failure to enqueue one of them closes the link.
        """
        for payload in messages:
            ReceivedMessage(payload).check()
        delivery.message_format, delivery.payload = 0, messages[-1]
        for payload in messages[:-1]:
            part = copy(delivery)
            part.payload, part.remote_settled = payload, True
            handler.posted(part)
            if handler.ended:
                return
        handler.posted(delivery)

    def _on_outcome(self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool) -> None:
        expired = [item for item in deliveries if isinstance(item.context, Entry) and item.context.state != ACQUIRED]
        _settle_as_rejected(session, expired, _LOCK_LOST)
        outcome = state
        if isinstance(state, TransactionalState):
            outcome = state.outcome
            if expired and state.txn_id in self.transactions:
                self.transactions[state.txn_id].fail(ROLLBACK, str(_LOCK_LOST))
        if isinstance(outcome, Modified) and (outcome.undeliverable_here or outcome.message_annotations):
            self._refuse_modified(session, deliveries, outcome, settled)
        elif isinstance(state, Rejected):
            # The SDK dead-letters a message by rejecting it. If the broker's settlement repeated the error of that
            # outcome, the SDK would conclude that dead-lettering had failed.
            _settle_as_rejected(session, deliveries, None)
            super()._on_outcome(session, deliveries, state, True)
            if self.uses_store and not settled:
                self.hold_output()
        else:
            super()._on_outcome(session, deliveries, state, settled)

    def _refuse_modified(
        self, session: EngineSession, deliveries: list[Delivery], outcome: Modified, settled: bool
    ) -> None:
        """Refuse a ``modified`` outcome that defers messages or changes their properties, and requeue the messages.

        The error is reported in the broker's settlement or, if the receiver has already settled, by closing the link.
        """
        feature = "deferral" if outcome.undeliverable_here else "changing properties on abandon"
        error = self.emulation.unsupported(f"{feature} (requested with the outcome modified)").error
        _settle_as_rejected(session, deliveries, error)
        super()._on_outcome(session, deliveries, RELEASED, True)
        if settled:
            for consumer in {delivery.link.context for delivery in deliveries}:
                if isinstance(consumer, OutgoingLink) and not consumer.ended:
                    consumer.detach(error)


def _settle_as_rejected(session: EngineSession, deliveries: list[Delivery], error: AmqpError | None) -> None:
    """Settle the deliveries that are still unsettled as ``rejected``, with ``error``.

    The SDK sends its outcome unsettled, and learns from the broker's settlement whether that outcome was applied.
    """
    for delivery in deliveries:
        if not (delivery.settled or delivery.remote_settled):
            session.disposition(delivery, Rejected(error), settled=True)
