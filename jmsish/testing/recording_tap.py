"""The tap of a harness's broker, which records what the broker accepts and injects the harness's fault."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple

from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.emulation.rabbitmq_queue import MAX_LENGTH
from jmsish.broker.exchanges.bindings import TargetQueues
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.links.transactions import Sink, Transaction, enqueue, queues_of
from jmsish.broker.nodes.registry import Topic as ResolvedTopic
from jmsish.broker.nodes.registry import kind_of
from jmsish.broker.persistence.outgoing import StoredOutgoingLink
from jmsish.broker.persistence.queue import StoredHistory
from jmsish.broker.queues.dead_letters import EXPIRED
from jmsish.broker.queues.entries import Arrival, Entry, History
from jmsish.broker.queues.message_parser import address_of, subject_of
from jmsish.broker.queues.queue import Queue as BrokerQueue
from jmsish.broker.server.broker import Broker
from jmsish.broker.server.connection import ServerConnection
from jmsish.codec.termini import Target
from jmsish.destination import Destination, Queue, Topic
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError
from jmsish.testing.addresses import name_topic
from jmsish.testing.record import Record
from jmsish.testing.tap import Commit, Moment, Tap
from jmsish.testing.timeline import fingerprint

_MAX_NAMED = 3


class _Send(NamedTuple):
    target: Sink
    arrival: int | Arrival
    """A copy, for a duplicate."""
    payload: bytes
    destinations: list[Destination]
    """Every name under which a test may ask for it, with the usual one first."""


class RecordingTap(Tap):
    """Writes to a harness's record. The two functions say whether its fault applies to a sender, and to a commit."""

    def __init__(
        self,
        broker: Broker,
        record: Record,
        is_sender: Callable[[ServerConnection], bool],
        is_affected: Callable[[Commit], bool],
    ) -> None:
        self._is_sender = is_sender
        self._record = record
        self._timeline = record.timeline
        self._is_affected = is_affected
        self._faulted: set[History] = set()  # a message keeps its history for as long as it stays in a queue
        self.uncommitted: dict[Transaction, list[_Send]] = {}
        self.delivered: dict[History, bytes] = {}
        """The messages whose entries a broker with a store empties once it has delivered them."""
        super().__init__(broker)
        broker.nodes.on_dead_letter = self._on_dead_letter

    def attach(self, connection: ServerConnection) -> None:
        super().attach(connection)
        connection.incoming_link_class = _RecordingLink
        if connection.broker.store is not None:
            connection.outgoing_link_class = _add_remembering(connection.outgoing_link_class)

    def _read_payload(self, entry: Entry) -> bytes:
        return entry.payload or self.delivered.get(entry.ensure_history(), b"")

    # Sends

    def on_send(self, connection: ServerConnection, send: _Send) -> None:
        """Record a send outside a transaction, which the broker is about to enqueue."""
        self._record_send(send)
        if self._is_duplicated(connection, send) and send.target.capacity_error(2, 2 * len(send.payload)) is None:
            enqueue(send.target, send.arrival, send.payload)
            self._record_duplicate(send)

    def _before_apply(self, commit: Commit) -> None:
        if commit.is_refused:
            self._timeline.add(f"the broker refuses {self._describe(commit)}")
            return
        if commit.kind != "send":
            self._timeline.add(f"the broker applies {self._describe(commit)}")
        if (transaction := commit.transaction) is None:
            return
        sends = self.uncommitted.pop(transaction, [])
        for send in sends:
            self._record_send(send)
        for send in sends:
            if self._is_duplicated(commit.connection, send):
                transaction.posts.append((send.target, send.arrival, send.payload))
                if transaction.commit_error() is None:
                    self._record_duplicate(send)
                else:  # its queue is full, and a fault must not make the broker refuse the original
                    transaction.posts.pop()

    def _record_send(self, send: _Send) -> None:
        self._record.sent.append((send.destinations, send.payload))
        remark = "" if queues_of(send.target) else ", but no subscriber takes it"
        self._timeline.add(f"{self._timeline.name(send.payload)} is sent to {send.destinations[0]}{remark}")

    def _on_dead_letter(self, queue: str, payload: bytes, reason: str, target: str, letter: bytes | None) -> None:
        action = f"removes {self._timeline.name(payload)} from {Queue(queue)}"
        if letter is not None:
            self._record.sent.append(([Queue(target)], letter))
            action += f" and puts it into {Queue(target)}"
        self._timeline.add(f"the broker {action}: {reason}")
        if reason not in (EXPIRED, MAX_LENGTH):  # the sender or the queue's arguments have asked for that
            self._record.errors.append(JMSError(f"the broker has dead-lettered a message from {queue!r}: {reason}"))

    # Faults

    def _is_duplicated(self, connection: ServerConnection, send: _Send) -> bool:
        return self._record.fault == "duplicate" and bool(queues_of(send.target)) and self._is_sender(connection)

    def _record_duplicate(self, send: _Send) -> None:
        self._record.has_injected = True
        self._timeline.add(f"FAULT: {self._timeline.name(send.payload)} arrives twice")

    def _choose_fault(self, commit: Commit) -> Moment | None:
        record = self._record
        if record.fault != "before_commit" and record.fault != "after_commit":
            return None
        # A requeued message is not finished: its copy meets the fault instead.
        finished = [entry for entry in commit.consumed if fingerprint(self._read_payload(entry)) not in record.requeued]
        histories = {entry.ensure_history() for entry in finished}
        if commit.is_refused or histories <= self._faulted or not self._is_affected(commit):
            return None
        self._faulted |= histories
        return record.fault

    def _on_cut(self, commit: Commit, at: Moment) -> None:
        self._record.has_injected |= at == self._record.fault
        when = "before" if at == "before_commit" else "after"
        self._timeline.add(f"FAULT: the connection is lost {when} {self._describe(commit)}")

    def _on_counted(self, entry: Entry) -> None:
        self._record.injected_failures[fingerprint(self._read_payload(entry))] += 1

    def _describe(self, commit: Commit) -> str:
        if not commit.consumed:
            return f"a {commit.kind}"
        names = ", ".join(self._timeline.name(self._read_payload(entry)) for entry in commit.consumed[:_MAX_NAMED])
        others = len(commit.consumed) - _MAX_NAMED
        return f"the {commit.kind} of {names}" + (f" and {others} more" if others > 0 else "")


class _RecordingLink(IncomingLink):
    """Tells the tap of each message that has passed all the broker's checks."""

    def __init__(self, connection: ServerConnection, *arguments: Any) -> None:
        super().__init__(connection, *arguments)
        assert isinstance(connection.broker.tap, RecordingTap)
        self._tap = connection.broker.tap
        self._server = connection
        self._intercepts = True
        self._last_topic: ResolvedTopic | None = None

    def _route(self, topic: ResolvedTopic, payload: bytes, arrival: int | Arrival) -> TargetQueues:
        self._last_topic = topic  # on an anonymous link, each message has its own
        return super()._route(topic, payload, arrival)

    def _send_through_store(self, target: Sink, arrival: int | Arrival, delivery: Delivery) -> bool:
        if (send := self._describe(target, arrival, delivery)) is not None:
            self._tap.on_send(self._server, send)
        return super()._send_through_store(target, arrival, delivery)

    def _enlist(self, transaction: Transaction, target: Sink, arrival: int | Arrival, delivery: Delivery) -> None:
        if (send := self._describe(target, arrival, delivery)) is not None:
            self._tap.uncommitted.setdefault(transaction, []).append(send)
        super()._enlist(transaction, target, arrival, delivery)

    def _describe(self, target: Sink, arrival: int | Arrival, delivery: Delivery) -> _Send | None:
        """Return None for a management request."""
        names: list[Destination]
        if isinstance(target, BrokerQueue):
            names = [Queue(target.name)]
        elif isinstance(target, TargetQueues) and (topic := self._last_topic) is not None:
            keys = [topic.key, subject_of(delivery.payload)] if topic.key is None else [topic.key]
            names = [name_topic(topic.exchange.name, key) for key in keys]
            names += [Queue(queue.name) for queue in target.queues]
        else:
            return None
        # The address as it was sent still finds the message after its queue or exchange has been deleted.
        address, kind = self._read_address(delivery)
        if address:
            names.append((Topic if kind == TOPIC else Queue)(address))
        copy = arrival if isinstance(arrival, int) else arrival.copy()
        return _Send(target, copy, delivery.payload, names)

    def _read_address(self, delivery: Delivery) -> tuple[str | None, str | None]:
        target = self._link.remote_target
        assert isinstance(target, Target)
        is_anonymous = self.queue is None and self.topic is None
        return address_of(delivery.payload) if is_anonymous else (target.address, kind_of(target.capabilities))


class _RememberingLink(StoredOutgoingLink):
    def _set_payload(self, pending: Any, history: StoredHistory, data: bytes) -> None:
        assert isinstance(self.connection, ServerConnection) and isinstance(self.connection.broker.tap, RecordingTap)
        self.connection.broker.tap.delivered[history] = data
        super()._set_payload(pending, history, data)


@cache
def _add_remembering(link_class: type[OutgoingLink]) -> type[OutgoingLink]:
    """Extend the link class that a profile has chosen for a broker with a store."""
    return type(link_class.__name__, (_RememberingLink, link_class), {})
