"""Sees the sends, commits and acknowledgements that reach a broker, and can lose the connection at one of them.

The tap replaces two event handlers of each connection, so a broker without one pays nothing. It sits above the engine
and before a profile's emulation, and so works alike for all of them. Everything here runs under the broker lock.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple

from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink, ResponseLink
from jmsish.broker.links.transactions import Transaction
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import ACQUIRED, Entry
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.server.broker import Broker
from jmsish.broker.server.connection import ServerConnection
from jmsish.codec.states import Accepted, DeliveryState
from jmsish.codec.transactions import Discharge, decode_control
from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.engine.session import EngineSession

Moment = Literal["before_commit", "after_commit"]


class Commit(NamedTuple):
    """A step that makes work final: a transaction's commit, or an acknowledgement or send outside any."""

    kind: Literal["commit", "acknowledgement", "send"]
    connection: ServerConnection
    consumed: Sequence[Entry] = ()
    transaction: Transaction | None = None
    is_refused: bool = False
    consumers: Sequence[OutgoingLink] = ()
    """The links on which the consumed messages were delivered."""


class Cut(NamedTuple):
    """A loss of the connection that waits for the first commit that ``matches``."""

    at: Moment
    matches: Callable[[Commit], bool]


class Tap:
    """Carries out the cuts that have been armed on one broker. The harness's subclass does more."""

    def __init__(self, broker: Broker) -> None:
        self.armed: list[Cut] = []
        broker.tap = self
        for connection in broker.accepted_connections():
            self.attach(connection)

    def attach(self, connection: ServerConnection) -> None:
        handlers = connection.handlers
        connection.handlers = {
            **handlers,
            events.DELIVERED: partial(self._on_transfer, handlers[events.DELIVERED]),
            events.DISPOSED: partial(self._on_disposition, handlers[events.DISPOSED]),
        }

    def follow_restart(self, broker: Broker) -> None:
        """Pass the armed cuts on to the broker that replaces this tap's."""
        for cut in self.armed:
            arm(broker, cut)

    def _on_transfer(
        self, handle: Callable[..., None], connection: ServerConnection, link: Link, delivery: Delivery
    ) -> None:
        apply = partial(handle, connection, link, delivery)
        handler = link.context
        if isinstance(handler, IncomingLink) and handler.sink is None and delivery.remote_state is None:
            self._run(Commit("send", connection), apply)
        elif not isinstance(handler, ControlLink) or (transaction := _find_committed(connection, delivery)) is None:
            apply()
        elif transaction.parked:  # the commit waits for a frozen exchange
            apply()
            if transaction.resume is not None:
                transaction.resume = partial(self._commit, connection, transaction, transaction.resume)
        else:
            self._commit(connection, transaction, apply)

    def _commit(self, connection: ServerConnection, transaction: Transaction, apply: Callable[[], None]) -> None:
        accepted = [work for work in transaction.work if isinstance(work.outcome, Accepted)]
        consumed, consumers = [work.entry for work in accepted], [work.consumer for work in accepted]
        is_refused = transaction.commit_error() is not None
        self._run(Commit("commit", connection, consumed, transaction, is_refused, consumers), apply)

    def _on_disposition(
        self,
        handle: Callable[..., None],
        connection: ServerConnection,
        session: EngineSession,
        deliveries: list[Delivery],
        state: Any,
        settled: bool,
        sender_role: bool,
    ) -> None:
        apply = partial(handle, connection, session, deliveries, state, settled, sender_role)
        held = [delivery for delivery in deliveries if _holds_message(delivery)]
        if held and isinstance(state, Accepted):
            consumed, consumers = [each.context for each in held], [each.link.context for each in held]
            self._run(Commit("acknowledgement", connection, consumed, consumers=consumers), apply)
        else:
            apply()

    def _run(self, commit: Commit, apply: Callable[[], None]) -> None:
        cut = next((cut for cut in self.armed if cut.matches(commit)), None)
        if cut is not None:
            self.armed.remove(cut)
        at = self._choose_fault(commit) if cut is None else cut.at
        if at != "before_commit":
            self._before_apply(commit)
            apply()
        if at is not None:
            # One fault follows another, and each returns every message that the connection holds. Counting them all
            # would give the last message of a long queue a count that no single failure could cause.
            settlement = _CutSettlement(commit.connection, counts_repeats=cut is not None, on_count=self._on_counted)
            self._on_cut(commit, at)
            commit.connection.sever(settlement)

    def _choose_fault(self, commit: Commit) -> Moment | None:
        """Return when to lose the connection at a commit for which no cut is armed."""
        return None

    def _before_apply(self, commit: Commit) -> None:
        """Observe a commit that the broker is about to handle."""

    def _on_cut(self, commit: Commit, at: Moment) -> None:
        """Observe the loss of a connection."""

    def _on_counted(self, entry: Entry) -> None:
        """Observe that a cut has raised a message's delivery count."""


def arm(broker: Broker, cut: Cut) -> None:
    tap = broker.tap if isinstance(broker.tap, Tap) else Tap(broker)
    tap.armed.append(cut)


class _CutSettlement(Settlement):
    """Requeues the messages of a connection that was cut: at once, and without using up ``max_delivery_attempts``."""

    def __init__(self, connection: ServerConnection, counts_repeats: bool, on_count: Callable[[Entry], None]) -> None:
        super().__init__()
        emulation = connection.emulation if isinstance(connection, EmulatedConnection) else None
        self._counts = emulation is None or emulation.connection_loss_counts_as_failure is not False
        self._counts_repeats = counts_repeats
        self._on_count = on_count

    def apply(self, consumer: Consumer, entry: Entry, outcome: DeliveryState) -> bool:
        self.apply_default(consumer, entry, outcome, seen=True)
        return True

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        history = entry.ensure_history()
        if self._counts and (self._counts_repeats or not history.count):
            history.count += 1
            consumer.queue.redelivered += 1
            self._on_count(entry)
        consumer.queue.requeue(entry)


def _find_committed(connection: ServerConnection, delivery: Delivery) -> Transaction | None:
    """Return the transaction that a message to the coordinator asks to commit, if it does that."""
    try:
        command = decode_control(delivery.payload)
    except ValueError:
        return None
    return connection.transactions.get(command.txn_id) if isinstance(command, Discharge) and not command.fail else None


def _holds_message(delivery: Delivery) -> bool:
    """Return whether a delivery has a queue's message, unlike a browser's copy or a management response."""
    consumer = delivery.link.context
    is_of_queue = isinstance(consumer, OutgoingLink) and not isinstance(consumer, ResponseLink)
    return is_of_queue and isinstance(delivery.context, Entry) and delivery.context.state == ACQUIRED
