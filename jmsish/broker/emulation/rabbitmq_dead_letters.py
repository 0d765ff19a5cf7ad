"""Routes the dead letters of a queue through its ``x-dead-letter-exchange``."""

from __future__ import annotations

from typing import Final

from jmsish.broker.common.annotations import annotated
from jmsish.broker.emulation.message_parser import effective_priority
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.rabbitmq_arguments import REJECT_AND_DEAD_LETTER
from jmsish.broker.emulation.rabbitmq_messages import (
    as_dead_letter,
    is_cycle,
    read_annotations,
    read_header,
    read_route,
    with_route,
    without_annotation,
)
from jmsish.broker.emulation.rabbitmq_queue import MAX_LENGTH, RabbitMQQueue
from jmsish.broker.exchanges.exchange import DISCARD
from jmsish.broker.exchanges.gates import GateClosed
from jmsish.broker.queues.dead_letters import EXPIRED
from jmsish.broker.queues.entries import Arrival, History
from jmsish.broker.queues.settlement import TOO_MANY_ATTEMPTS

_RETRY_SECONDS: Final = 180.0
"""How long a queue holds a dead letter that it cannot pass on: ``dead_letter_worker_publisher_confirm_timeout``."""
_FROZEN_SECONDS: Final = 1.0
"""How long it does so if an exchange is frozen, which only the bundled broker can do."""
_HELD: Final = "x-jmsish-held"
"""Marks a held dead letter, with the reason for its death and the names of the queues that already have it."""


class DeadLetterRouter:
    """Passes on the dead letters of one broker, and reports each to a test harness."""

    def __init__(self, nodes: EmulatedNodes) -> None:
        self._nodes = nodes

    def publish(self, source: RabbitMQQueue, payload: bytes, reason: str, delivery_count: int) -> None:
        """Dead-letter a message that is leaving a queue with a dead-letter exchange."""
        match read_annotations(payload).get(_HELD):
            case [str(first_reason), *served] if reason == EXPIRED and not read_header(payload).first_acquirer:
                # The end of a hold only looks like an expiry.
                source.expired_count -= 1
                source.enqueued -= 1
                self._route(source, without_annotation(payload, _HELD), first_reason, served)
                return
        declaration = source.declaration
        key = declaration.dead_letter_key
        if key is None:
            _, key = read_route(payload, source.name)
        recorded = "delivery_limit" if reason == TOO_MANY_ATTEMPTS else reason
        letter = as_dead_letter(payload, source.name, recorded, delivery_count, source.host.now())
        self._route(source, with_route(letter, declaration.dead_letter_exchange or "", key), reason, [])

    def publish_refused(self, queue: RabbitMQQueue, payload: bytes) -> None:
        """Dead-letter a message that a full queue has refused, if its overflow mode asks for that."""
        declaration = queue.declaration
        if declaration.overflow == REJECT_AND_DEAD_LETTER and declaration.dead_letter_exchange is not None:
            queue.dead_lettered += 1
            self.publish(queue, payload, MAX_LENGTH, read_header(payload).delivery_count)

    def _route(self, source: RabbitMQQueue, letter: bytes, reason: str, served: list[str]) -> None:
        try:
            targets = self._find_targets(source, letter)
        except GateClosed:
            self._hold(source, letter, reason, served, _FROZEN_SECONDS)
            return
        for target in targets:
            if target.name not in served and self._offer(source, target, letter):
                served.append(target.name)
                self._report(source, letter, reason, target.name)
        is_complete = served and all(target.name in served for target in targets)
        if source.declaration.is_at_least_once and not is_complete:
            self._hold(source, letter, reason, served, _RETRY_SECONDS)
        elif not served:
            self._report(source, letter, reason, "")

    def _find_targets(self, source: RabbitMQQueue, letter: bytes) -> list[RabbitMQQueue]:
        name, key = read_route(letter, source.name)
        exchange = self._nodes.exchanges.get(name) if name else self._nodes.exchanges.nameless
        if exchange is None:
            return []
        queues = exchange.route(key, letter, 0, None, DISCARD).live_queues
        return [queue for queue in queues if isinstance(queue, RabbitMQQueue) and not is_cycle(letter, queue.name)]

    def _offer(self, source: RabbitMQQueue, target: RabbitMQQueue, letter: bytes) -> bool:
        """Enqueue a dead letter, unless the target refuses it. Return whether it has arrived."""
        # A quorum queue can refuse only a sender that waits for confirmations.
        can_refuse = target.declaration.is_classic or source.declaration.is_at_least_once
        if can_refuse and target.refuses():
            self.publish_refused(target, letter)
            return False
        header = read_header(letter)
        priority = effective_priority(header.priority, self._nodes.emulation)
        target.add(Arrival(letter, priority, History(header.delivery_count)))
        return True

    def _report(self, source: RabbitMQQueue, letter: bytes, reason: str, target: str) -> None:
        """Tell a harness where a dead letter has gone. Without a target, it is lost."""
        # A message that returns from a waiting queue must not count as sent again.
        has_waited = target and reason == EXPIRED and source.declaration.message_ttl is not None
        if self._nodes.on_dead_letter is not None and not has_waited:
            self._nodes.on_dead_letter(source.name, letter, reason, target, letter if target else None)

    def _hold(self, source: RabbitMQQueue, letter: bytes, reason: str, served: list[str], seconds: float) -> None:
        """Keep a dead letter for another attempt. A held letter is part of its queue, and is deleted with it."""
        if not source.deleted:
            source.hold(annotated(letter, {_HELD: [reason, *served]}), seconds)
        elif not served:
            self._report(source, letter, reason, "")
