"""Emulates ActiveMQ Classic: its address syntax, its redelivery, and commits that ignore refused sends.

Classic does not requeue a message that a consumer releases or rolls back. It redelivers the message to the same
consumer, and requeues it only when that consumer closes.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.message_parser import data_sections
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.exchanges.gates import GateClosed
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.persistence.outgoing import StoredOutgoingLink
from jmsish.broker.persistence.queue import is_persistent
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import ACQUIRED, Entry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.broker.server.broker import Broker
from jmsish.codec.conditions import UNAUTHORIZED_ACCESS
from jmsish.codec.states import (
    MODIFIED_FAILED,
    RELEASED,
    AmqpError,
    DeliveryState,
    Modified,
    Released,
    TransactionalState,
)
from jmsish.engine.delivery import Delivery
from jmsish.profiles.profile import REQUEUES

_PREFIXES: Final = {"queue://": QUEUE, "topic://": TOPIC, "temp-queue://": QUEUE, "temp-topic://": TOPIC}
_VIRTUAL_TOPIC_QUEUE: Final = re.compile(r"Consumer\.[^.]+\.(VirtualTopic\..+)")


class ActiveMQNodes(EmulatedNodes):
    """Resolves ActiveMQ's prefixes, wildcards and virtual topics.

    A queue named ``Consumer.GROUP.VirtualTopic.NAME`` receives the messages of the topic ``VirtualTopic.NAME``.
    """

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        prefix = next((prefix for prefix in _PREFIXES if address.startswith(prefix)), "")
        name, kind = address.removeprefix(prefix), _PREFIXES.get(prefix, kind)
        self._check_supported(name, kind)
        if kind == TOPIC:
            key = _binding_key(name)
            # When the link's address was checked against the user's permissions, ">" counted as an ordinary word. Check
            # again with the "#" wildcard that it was translated to.
            if key != name and not permissions.sources(prefix + key):
                raise Rejection(UNAUTHORIZED_ACCESS, f"receiving from every topic of {name!r} is not permitted")
            return super().resolve(key, kind, permissions)
        node = super().resolve(name, kind, permissions)
        if isinstance(node, Queue):
            self._bind_to_virtual_topic(node)
        return node

    def _check_supported(self, name: str, kind: str | None) -> None:
        words = name.split(".")
        is_virtual = _VIRTUAL_TOPIC_QUEUE.fullmatch(name) is not None
        if "," in name:
            feature = "composite destinations"
        elif "?" in name:
            feature = "destination options"
        elif name.startswith("ActiveMQ.Advisory."):
            feature = "advisory topics"
        elif name.startswith(("ActiveMQ.Scheduler.Management", "ActiveMQ.Statistics.")):
            feature = "management destinations"
        elif (kind == TOPIC or is_virtual) and "#" in words:
            feature = "'#' in topic names, because ActiveMQ's wildcard is '>'"
        elif ">" in words[:-1] and (is_virtual or (kind == TOPIC and words[-1] == ">")):
            # ActiveMQ treats a ">" before the last word as a wildcard only in a virtual topic's queue, or in a topic
            # that also ends with ">". In other topic names it is literal text.
            feature = "the wildcard '>' before the last word"
        elif kind != TOPIC and not is_virtual and ("*" in words or ">" in words):
            feature = "wildcard queues"
        else:
            return
        raise self.emulation.unsupported(f"{feature} ({name!r})")

    def _create(self, name: str, settings: QueueSettings, owner: object = None) -> Queue:
        queue = super()._create(name, settings, owner)
        # Binding fails if the exchange is frozen or the key is invalid. `resolve` tries again when a link attaches to
        # the queue, and that link then waits for the freeze or gets the error.
        with suppress(GateClosed, Rejection):
            self._bind_to_virtual_topic(queue)
        return queue

    def _move_to(
        self, queue: Queue, entry: Entry, name: str, reason: str, error: AmqpError | str | None
    ) -> bytes | None:
        """Discard a non-persistent message instead of moving it to ActiveMQ.DLQ, as ActiveMQ does by default."""
        if name != self.emulation.queue_defaults.dead_letter or (entry.payload and is_persistent(entry.payload)):
            return super()._move_to(queue, entry, name, reason, error)
        return None

    def _bind_to_virtual_topic(self, queue: Queue) -> None:
        if match := _VIRTUAL_TOPIC_QUEUE.fullmatch(queue.name):
            exchange, key = self.exchanges.topic, _binding_key(match[1])
            if not self._is_bound(queue, exchange, key):
                self._check_bindable(exchange, key)
                self._bind(queue, exchange, key)


def _binding_key(topic: str) -> str:
    """Translate ActiveMQ's final ``>``, which matches zero or more words, to the topic exchange's ``#``."""
    head, dot, last = topic.rpartition(".")
    return f"{head}{dot}#" if last == ">" else topic


class _RetainingLink(OutgoingLink):
    """A consumer's link that keeps released, modified and rolled-back messages, and resends them in order.

    The messages that it still holds when it ends are requeued.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._retained: deque[Entry] = deque()
        self._failures: dict[Entry, int] = {}
        """Failed attempts per message. They raise the delivery count sent on this link, not the one in the queue."""
        self._final_outcome: DeliveryState = MODIFIED_FAILED
        """The outcome applied to the messages that are still retained when the link ends."""

    @property
    def needs_requeue(self) -> bool:
        """Whether the queue has a setting that applies only when a message is requeued."""
        return bool(self.queue.settings.max_delivery_attempts or self.queue.settings.redelivery_delay)

    def extra_capabilities(self) -> tuple[str, ...]:
        return (REQUEUES,) if self.needs_requeue else ()

    def retain(self, entry: Entry, failed: bool) -> None:
        if self.ended or not entry.payload:
            self.queue.requeue(entry)
            return
        self._failures[entry] = self._failures.get(entry, 0) + failed
        self.queue.redelivered += failed
        if not self._retained:
            self.connection.broker.jobs.add(self)
        self._retained.append(entry)

    def flowed(self, properties: Mapping[Any, Any] | None) -> None:
        if self._retained:
            self.connection.broker.jobs.add(self)
        super().flowed(properties)

    def run_batch(self, budget: int) -> int:
        """Resend retained messages. The broker runs this job before it dispatches, so they precede new messages."""
        while self._retained and self.link.credit > 0:
            entry = self._retained.popleft()
            history, failures = entry.ensure_history(), self._failures.get(entry, 0)
            history.count += failures
            super().deliver(entry)
            history.count -= failures
        self._failures = {entry: count for entry, count in self._failures.items() if entry.state == ACQUIRED}
        return 0

    def detached(self, closed: bool) -> None:
        if self.subscription is None:
            self._final_outcome = RELEASED
        super().detached(closed)

    def leave_queue(self) -> None:
        super().leave_queue()
        settlement = self.connection.broker.settlement
        while self._retained:
            settlement.apply_default(self, self._retained.popleft(), self._final_outcome, seen=False)


class _StoredRetainingLink(StoredOutgoingLink, _RetainingLink):
    """A `_RetainingLink` of a broker that has a message store."""


class ActiveMQSettlement(Settlement):
    """Retains released, modified and rolled-back messages on their consumer's link instead of requeuing them."""

    __slots__ = ()

    def apply(self, consumer: Consumer, entry: Entry, outcome: DeliveryState) -> bool:
        failed = isinstance(outcome, Modified) and outcome.delivery_failed
        if isinstance(outcome, (Released, Modified)) and _retain(consumer, entry, failed):
            return True
        return super().apply(consumer, entry, outcome)

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        if not (seen and _retain(consumer, entry, True)):
            super().apply_default(consumer, entry, default, seen=seen)


def _retain(consumer: Consumer, entry: Entry, failed: bool) -> bool:
    """Retain a message on its consumer's link. Return False if it must be requeued instead."""
    if not isinstance(consumer, _RetainingLink) or consumer.ended or consumer.presettled or consumer.needs_requeue:
        return False
    consumer.queue.with_payload(entry, partial(consumer.retain, entry, failed))
    return True


class ActiveMQConnection(EmulatedConnection):
    """A connection on which a refused pre-settled send does not fail its transaction, contrary to AMQP 4.4.4.1."""

    def __init__(self, broker: Broker, *arguments: Any) -> None:
        super().__init__(broker, *arguments)
        self.outgoing_link_class = _RetainingLink if broker.store is None else _StoredRetainingLink

    def _accept_message(self, handler: IncomingLink, delivery: Delivery) -> None:
        if len(data_sections(delivery.payload)) > 1:
            raise self.emulation.unsupported("bodies with several data sections, of which ActiveMQ keeps only one")
        state = delivery.remote_state
        transaction = self.transactions.get(state.txn_id) if isinstance(state, TransactionalState) else None
        could_commit = transaction is not None and transaction.failure is None
        handler.posted(delivery)
        if transaction is not None and could_commit and delivery.remote_settled:
            transaction.failure = None
