"""Emulates Qpid Broker-J.

It requeues rejected messages. It also loses a message that was released in a transaction which then rolls back.
"""

from __future__ import annotations

from typing import Any

from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.settlement import Settlement
from jmsish.codec.states import MODIFIED_FAILED, DeliveryState, Rejected, Released, TransactionalState
from jmsish.engine.delivery import Delivery
from jmsish.engine.session import EngineSession


class BrokerJSettlement(Settlement):
    """Drops a message whose transactional release is rolled back, as Broker-J 9.2.1 does."""

    __slots__ = ("released_in_transaction",)

    def __init__(self) -> None:
        super().__init__()
        self.released_in_transaction: set[Entry] = set()

    def apply(self, consumer: Consumer, entry: Entry, outcome: DeliveryState) -> bool:
        self.released_in_transaction.discard(entry)
        return super().apply(consumer, entry, outcome)

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        if entry in self.released_in_transaction:
            self.released_in_transaction.remove(entry)
            consumer.queue.archive(entry)
        else:
            super().apply_default(consumer, entry, default, seen=seen)


class BrokerJConnection(EmulatedConnection):
    """Treats ``rejected`` as a failed attempt, because Broker-J's queues have no dead-letter target by default."""

    def _on_outcome(self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool) -> None:
        if settled and isinstance(state, TransactionalState) and isinstance(state.outcome, Released):
            settlement = self.broker.settlement
            assert isinstance(settlement, BrokerJSettlement)
            settlement.released_in_transaction.update(delivery.context for delivery in deliveries)
        super()._on_outcome(session, deliveries, state, settled)

    def _translate_outcome(self, outcome: DeliveryState | None) -> DeliveryState | None:
        return MODIFIED_FAILED if isinstance(outcome, Rejected) else outcome
