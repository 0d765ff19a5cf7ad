"""A broker connection: applies the events of its engine to queues and transactions.

Events are handled in frame order. Handlers only mark queues for dispatch; the broker dispatches once it has the input
of all connections.

``link.context`` is the link's handler, such as an ``OutgoingLink``, ``IncomingLink`` or ``ControlLink``.
``session.context`` is the list of the session's handlers. A *control link* is a link to the transaction coordinator.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from jmsish.broker.common.names import ID_PROPERTY, MANAGEMENT
from jmsish.broker.links.attach import LinkHandler, LookupLink, PendingAttach, answer_attach
from jmsish.broker.links.authorization import UserCheckingParser
from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import AbandonJob, OutgoingLink, apply_disposition, may_requeue
from jmsish.broker.links.transactions import ROLLBACK, Sink, Transaction
from jmsish.broker.management.leases import Leases
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.temporary import TemporaryNodes
from jmsish.broker.persistence.outgoing import StoredOutgoingLink
from jmsish.broker.queues.dispatch import request_messages
from jmsish.broker.queues.entries import Arrival, Entry
from jmsish.broker.queues.message_parser import MessageParser
from jmsish.broker.queues.pause import DispatchPause
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.server.base_connection import BaseConnection
from jmsish.broker.server.uploads import UPLOAD_BYTES
from jmsish.codec.states import AmqpError, TransactionalState
from jmsish.engine import events
from jmsish.engine.window_sharing import SHARED_WINDOWS
from jmsish.types import Symbol, UInt
lazy from jmsish.broker.management.node import ManagementNode
lazy from jmsish.broker.server.broker import Broker
lazy from jmsish.codec.performatives import Open
lazy from jmsish.engine.connection import Engine
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link, ReceiverLink
lazy from jmsish.engine.session import EngineSession

DISPOSITION_BATCH: Final = 1000
"""Most deliveries of one disposition frame to process at once (1 to 4 ms).

Acknowledging a full default prefetch buffer stays within this limit.
"""

_log = logging.getLogger("jmsish.broker")


class _DispositionJob:
    """Processes a very large disposition in batches, and then the input that followed it."""

    __slots__ = ("_connection", "_pause", "eof_pending")

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._pause = DispatchPause()
        self.eof_pending = False
        """Whether the peer's input ended during this job. That is handled last, after everything sent before it."""

    def pause_queues(self, deliveries: list[Delivery]) -> None:
        """Pause dispatch from the queues of these deliveries until the whole disposition has been applied."""
        for link in {delivery.link for delivery in deliveries}:
            if isinstance(link.context, OutgoingLink):
                self._pause.add(link.context.queue)

    def run_batch(self, budget: int) -> int:
        connection = self._connection
        rest = connection.engine.pending_disposition
        if rest is None:
            self._end()
            return 0
        cost = min(len(rest), connection.engine.limits.disposition_batch)
        try:
            connection.engine.continue_disposition()
            connection.process_events()
            if not rest:
                self._pause.lift()  # before later input, which may be another large disposition
        except BaseException:
            _log.exception("closing %s after an internal broker error", connection)
            connection.engine.pending_disposition = None
            connection.close(AmqpError("amqp:internal-error", "internal broker error; see the broker's log"))
            self._end()
            raise
        return max(cost, 1)

    def _end(self) -> None:
        self._pause.lift()
        self._connection.disposition_job = None
        self._connection.end_waiting()
        if self.eof_pending:
            self._connection.receive_eof()


SOLE_CONNECTION: Final = "sole-connection-for-container"
CAPABILITIES: Final = (SOLE_CONNECTION, "ANONYMOUS-RELAY", "DELAYED_DELIVERY", "SHARED-SUBS")
POLICY_PROPERTY: Final = Symbol("sole-connection-enforcement-policy")
REFUSE_NEW: Final = 0
CLOSE_EXISTING: Final = 1


def _takes_precedence(older: ServerConnection, newer: ServerConnection) -> bool:
    """Return whether a new connection must be refused because an existing one has the same container id.

    The older connection's sole-connection policy applies, or the newer one's if the older has none. Even under
    ``CLOSE_EXISTING``, a user can never evict another user's connection.
    """
    policy = newer.sole_policy if older.sole_policy is None else older.sole_policy
    return policy == REFUSE_NEW or (policy is not None and older.identity != newer.identity)


OUTPUT_LIMIT: Final = 1 << 15
"""Bytes of messages to dispatch to a connection before waiting for the driver to take its output.

That is 100 to 200 small messages, or 0.3 ms of work, before other connections get a turn.
"""


class ServerConnection(BaseConnection):
    """One client's connection to the broker."""

    broker: Broker
    control_link_class: type[ControlLink] = ControlLink
    incoming_link_class: type[IncomingLink] = IncomingLink

    def __init__(self, broker: Broker, engine: Engine, number: int, identity: str | None, peer: str) -> None:
        super().__init__(engine, number, identity, peer)
        self.broker = broker
        self.temporaries = TemporaryNodes(broker.nodes)
        self.sole_policy: int | None = None
        """``REFUSE_NEW`` or ``CLOSE_EXISTING`` if the peer asked to be its container's only connection."""
        self.output_space = OUTPUT_LIMIT
        self.selector_size = 0
        """Total size of the selectors on the connection's links."""
        self.stalled: list[OutgoingLink] = []
        """Consumers that have credit but wait for output space, the session window or fewer unsettled messages."""
        self.half_sent: list[tuple[OutgoingLink, Delivery, Entry]] = []
        """Pre-settled messages with frames still waiting for the session window.

        Each message is removed from its queue only once it is fully sent.
        """
        self.held_control_links: list[ControlLink] = []
        """Control links whose responses wait until an aborted transfer has been sent."""
        self.needs_credit: list[IncomingLink] = []
        """Links that received messages in the engine events being handled. Their credit is topped up afterwards."""
        self.transactions: dict[bytes, Transaction] = {}
        self.reply_queues: dict[str, Queue] = {}
        """The queues of links that receive management responses, by reply address."""
        self.leases = Leases()
        """Freezes requested through management. They end with the connection."""
        self._sessions: list[EngineSession] = []
        self.disposition_job: _DispositionJob | None = None
        self._pending_jobs = 0
        self.outgoing_link_class = OutgoingLink if broker.store is None else StoredOutgoingLink
        self.uses_store = False
        """Whether the connection has sent or received stored messages."""
        self.downloading: list[OutgoingLink] = []
        """Links with stored messages whose last frames are still to be sent."""
        self._unsearched_bytes = 0
        self._output_holds = 0
        self._store_failed = False

    def __repr__(self) -> str:
        return f"<ServerConnection {self.number} {self.container_id!r} {self.peer}>"

    # --- input and output

    def begin_waiting(self) -> None:
        """Make the driver hold back this connection's input until the matching ``end_waiting``. Calls can be nested."""
        self._pending_jobs += 1
        self.is_busy = True

    def end_waiting(self) -> None:
        self._pending_jobs -= 1
        self.is_busy = self._pending_jobs > 0

    def receive(self, data: bytes) -> None:
        super().receive(data)
        uploads = self.broker.uploads
        self._unsearched_bytes += len(data)
        if self._unsearched_bytes >= UPLOAD_BYTES:
            self._unsearched_bytes = 0
            uploads.update(self, search=True)
        elif self in uploads.by_connection:
            uploads.update(self, search=False)

    def tick(self, now: float) -> float | None:
        uploads = self.broker.uploads
        if self not in uploads.by_connection:
            return super().tick(now)
        due = uploads.tick(self, now)
        deadline = super().tick(now)
        uploads.update(self, search=False)
        return due if deadline is None else min(due, deadline)

    def receive_eof(self) -> None:
        if self.disposition_job is not None:
            self.disposition_job.eof_pending = True
        else:
            super().receive_eof()

    def schedule_output(self) -> None:
        self.broker.with_output[self] = None

    def output_set(self) -> dict[ServerConnection, None]:
        """Return the broker's set of connections with output.

        Consumers add their connection to it directly, which saves a call of ``schedule_output`` per message.
        """
        return self.broker.with_output

    @property
    def closed(self) -> bool:
        return self.engine.closed and not self._output_holds

    def hold_output(self) -> None:
        """Hold back output until the store has synced, so that no change is confirmed before it is on disk."""
        if self.broker.journal is not None:
            self._output_holds += 1
            self.broker.journal.after_sync(self._release_output)

    def _release_output(self, error: str | None) -> None:
        self._output_holds -= 1
        if error is not None and not self._store_failed:
            # The write failed, but the held output already confirms it. Discard that output and close, so that the peer
            # treats the result of its request as unknown.
            self._store_failed = True
            while self.engine.take_output():
                pass
            self.close(AmqpError("amqp:internal-error", error))
        self.schedule_output()

    def take_output(self) -> bytes:
        """Return the pending output, or nothing while it is held back for the store.

        This resets ``output_space``, so the next ``Broker.step`` can dispatch more messages.
        """
        if self.engine.has_events:
            self.process_events()
        if self._output_holds:
            return b""
        data = self.engine.take_output()
        self.output_space = OUTPUT_LIMIT
        if self.downloading:
            self.downloading = [link for link in self.downloading if link.release_sent()]
        if self.stalled or self.half_sent or self.held_control_links:
            self._resume()
        if self.engine.out_size:
            self.schedule_output()  # the next frames of a large message
        return data

    def still_sending(self) -> Iterable[Delivery]:
        return [delivery for _, delivery, _ in self.half_sent]

    def after_batch(self) -> None:
        if self.needs_credit:
            links, self.needs_credit = self.needs_credit, []
            for link in links:
                if not link.ended:
                    link.top_up()
        if self.stalled or self.half_sent or self.held_control_links:
            self._resume()

    def _has_pending_work(self) -> bool:
        return bool(self.stalled or self.half_sent or self.held_control_links or self.ended or self._cleanup)

    def _resume(self) -> None:
        """Continue whatever in ``stalled``, ``half_sent`` and ``held_control_links`` is no longer blocked."""
        stalled, self.stalled = self.stalled, []
        for consumer in stalled:
            if consumer.ended:
                continue
            if consumer.link.session.blocks(consumer.link) or consumer.is_full:
                self.stalled.append(consumer)
            else:
                request_messages(consumer)
        half_sent, self.half_sent = self.half_sent, []
        for consumer, delivery, entry in half_sent:
            if consumer.link.session.blocks(consumer.link) or consumer.link.held:
                self.half_sent.append((consumer, delivery, entry))
            elif delivery not in consumer.link.unsent:
                consumer.settle_sent(entry)
        if self.held_control_links and not self.is_aborting():
            held, self.held_control_links = self.held_control_links, []
            for control in held:
                control.resume()

    # --- events

    def _opened(self) -> None:
        self._answer_open()
        # The message size limit is fixed from here on: configuration changes apply only to new connections.
        policy_limit = self.permissions.max_message_size
        limit = min(filter(None, (policy_limit, self.broker.max_message_size)), default=0)
        if limit != policy_limit:
            # Announce only the policy's limit. The lower one comes from the memory budget or the store. It varies by
            # machine, and could overflow a client that keeps the limit in 32 bits.
            self.engine.announced_message_size = policy_limit
        self.engine.limit_message_size(limit, self._batch)

    def _answer_open(self) -> None:
        """Accept or refuse the connection, checking the admission policy first and the container id second."""
        engine, broker = self.engine, self.broker
        if engine.output_closed:
            return
        remote = engine.remote
        assert remote is not None
        self.container_id = remote.container_id
        error = broker.admission.admit(self, remote.hostname) or self._enforce_sole_connection(remote)
        if error is not None:
            self.refuse_open(error)
            return
        if ID_PROPERTY in (remote.properties or {}):
            engine.properties = {**(engine.properties or {}), SHARED_WINDOWS: True}
            engine.negotiate_shared_windows()
        broker.opened(self)
        self.open_with_limits()

    def _enforce_sole_connection(self, remote: Open) -> AmqpError | None:
        """Close conflicting connections of the same container, or return the error with which to refuse this one."""
        if SOLE_CONNECTION in remote.desired_capabilities:
            requested = (remote.properties or {}).get(POLICY_PROPERTY)
            self.sole_policy = CLOSE_EXISTING if requested == CLOSE_EXISTING else REFUSE_NEW
            if requested is not None:
                self.engine.properties = {**(self.engine.properties or {}), POLICY_PROPERTY: UInt(self.sole_policy)}
        others = [other for other in self.broker.connections_of(remote.container_id) if other is not self]
        if any(_takes_precedence(other, self) for other in others):
            text = f"the container {remote.container_id!r} already has a connection: use another client id"
            return AmqpError("amqp:invalid-field", text, {Symbol("invalid-field"): Symbol("container-id")})
        for other in others:
            if other.sole_policy is not None or self.sole_policy is not None:
                text = f"replaced by a new connection of the container {remote.container_id!r}"
                other.close(AmqpError("amqp:resource-locked", text, {Symbol("sole-connection-enforcement"): True}))
        return None

    def _closed(self, error: AmqpError | None) -> None:
        self.end("the connection was closed")
        if self.uses_store:
            self.hold_output()  # after a clean close, a crash must not bring acknowledged messages back
        self.engine.close()

    def _begun(self, session: EngineSession) -> None:
        session.context = []
        self.accept_session(session, self._sessions)

    def _ended(self, session: EngineSession, error: AmqpError | None) -> None:
        if session in self._sessions:
            self._sessions.remove(session)
            session.end()
            self._clean_up_session(session)

    def _attached(self, link: Link) -> None:
        if self.ended or link.session.output_closed:
            return  # a later frame, already read by the engine, has ended the session
        link.context = handler = answer_attach(self, link)
        if handler is not None:
            link.session.context.append(handler)

    def refuse(self, link: Link, error: AmqpError) -> None:
        """Refuse an attach."""
        link.refuse(error)

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Parse the filters of a source."""
        return Filters.parse(requested)

    def on_overflow(self, target: Sink, arrival: int | Arrival, payload: bytes) -> None:
        """Do nothing. An emulation does what its product does with a message that is refused for a full queue."""

    def create_parser(self) -> MessageParser:
        """Return the message parser for a new incoming link."""
        if self.permissions.allow_user_id_proxy:
            return MessageParser(self.broker.now)
        return UserCheckingParser(self.broker.now, self.permissions.user)

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        handler: LinkHandler | None = link.context
        if handler is None:
            link.detach(closed=closed)
            return
        self._cleanup.detached(link)
        if handler in link.session.context:
            link.session.context.remove(handler)
        version = self.broker.store_version
        handler.detached(closed)
        if self.broker.store_version != version:  # the detach deleted a durable subscription
            self.hold_output()

    def _flowed(self, link: Link, properties: Mapping[Any, Any] | None) -> None:
        handler = link.context
        if isinstance(handler, OutgoingLink):
            if not handler.ended:
                handler.flowed(properties)
        elif isinstance(handler, LookupLink) and not handler.ended:
            handler.flowed()
        elif isinstance(handler, PendingAttach):
            handler.flowed(properties)

    def _delivered(self, link: Link, delivery: Delivery) -> None:
        handler: IncomingLink | ControlLink | None = link.context
        if handler is not None and not handler.ended:
            handler.posted(delivery)
        else:
            link.session.forget(delivery)
            self.record_dropped(link.session, f"the link {link.name!r}", delivery.remote_state)

    def _aborted(self, link: ReceiverLink, delivery: Delivery) -> None:
        """Restore the credit of an aborted delivery. It has no outcome and is in no transaction (AMQP 2.7.5)."""
        if delivery.oversize:
            self._oversize.ended(self, link, delivery)
        elif isinstance(link.context, IncomingLink) and not link.context.ended:
            link.context.top_up()

    def request_node(self, address: str | None) -> ManagementNode | None:
        """Return the built-in request node at this address, if there is one."""
        return self.broker.management if address == MANAGEMENT else None

    def record_dropped(self, session: EngineSession, where: str, state: Any) -> None:
        """Handle a transfer or outcome that was dropped because the broker had ended its link or session.

        If the frame belonged to a transaction, fail that transaction. The peer is not notified of the drop, so the rest
        of the transaction must not commit.
        """
        if not isinstance(state, TransactionalState):
            return
        transaction = self.transactions.get(state.txn_id)
        if transaction is not None:
            transaction.fail(ROLLBACK, f"part of the transaction was dropped when the broker ended {where}")

    def _disposed(
        self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool, sender_role: bool
    ) -> None:
        if self.engine.pending_disposition is not None:
            self._defer_remainder(deliveries, may_requeue(state, settled))
        # Ignore dispositions that the peer sends as a sender: the broker alone decides the outcome of its messages.
        if not sender_role:
            apply_disposition(self, session, deliveries, state, settled)
            if self.uses_store and not settled and not isinstance(state, TransactionalState):
                self.hold_output()  # the receiver waits for the broker to confirm the outcome by settling

    def _defer_remainder(self, deliveries: list[Delivery], requeues: bool) -> None:
        """Start a job for the rest of a disposition that covers more than ``DISPOSITION_BATCH`` deliveries.

        ``requeues`` means that the disposition can return messages to their queues, which are then paused until it has
        been applied in full.
        """
        if self.disposition_job is None:
            self.disposition_job = _DispositionJob(self)
            self.begin_waiting()
            self.broker.jobs.add(self.disposition_job)
        if requeues:
            self.disposition_job.pause_queues(deliveries)

    def _failed(self, error: AmqpError) -> None:
        self.end()

    def _oversize_begun(self, link: ReceiverLink, delivery: Delivery) -> None:
        if link.context is None or link.context.ended:
            self.record_dropped(link.session, f"the link {link.name!r}", delivery.remote_state)
        self._oversize.begun(self, link, delivery)

    def count_endpoints(self) -> tuple[int, int, int]:
        """Return the number of sessions, of links on which the peer sends, and of links on which it receives."""
        handlers = [handler for session in self._sessions for handler in session.context]
        receivers = sum(isinstance(handler, (OutgoingLink, LookupLink, PendingAttach)) for handler in handlers)
        return len(self._sessions), len(handlers) - receivers, receivers

    def count_links(self, *, receivers: bool) -> int:
        classes = (OutgoingLink, LookupLink) if receivers else (IncomingLink,)
        count = 0
        for session in self._sessions:
            for handler in session.context:
                if isinstance(handler, PendingAttach):
                    count += not handler.ended and handler.receives == receivers
                elif isinstance(handler, classes):
                    count += not handler.ended
        return count

    def is_posting(self, txn_id: bytes) -> bool:
        """Return whether a message of the transaction has only partly arrived."""
        handlers = (link.context for link in self.engine.arriving)
        return any(isinstance(handler, IncomingLink) and handler.has_partial_post(txn_id) for handler in handlers)

    def is_aborting(self) -> bool:
        """Return whether the frame that aborts an outgoing transfer is still waiting for a session window."""
        engine = self.engine
        if engine.aborting:
            engine.aborting = {each for each in engine.aborting if any(item.delivery.aborted for item in each.backlog)}
        return bool(engine.aborting)

    def flush_dispositions(self, current: EngineSession) -> None:
        """Flush the dispositions of all sessions other than ``current``.

        The client must learn the outcomes of a transaction's deliveries before the result of its discharge (AMQP
        4.4.4.1).
        """
        for session in self.engine.unflushed:
            if session is not current:
                session.flush_dispositions()

    # --- closing

    def _clean_up_session(self, session: EngineSession) -> None:
        """End a session's links, roll back its transactions and apply the default outcome to its deliveries."""
        session.stop_link_output()  # frames waiting for the peer's window are never sent, even on a clean close
        handlers: list[LinkHandler] = session.context
        for handler in handlers:
            if isinstance(handler, OutgoingLink):
                handler.leave_queue()
                handler.ended = True
                handler.requeue_unsent()
            elif isinstance(handler, ControlLink):
                handler.lost("the session of the control link ended")
            else:
                handler.lost()
        self._grace_periods = [(due, link) for due, link in self._grace_periods if link.link.session is not session]
        for consumer, _, entry in self.half_sent:
            if consumer.link.session is session:
                consumer.settle_sent(entry)
        self._abandon_all(list(session.outgoing.values()))
        session.outgoing.clear()
        session.incoming.clear()
        for handler in handlers:
            if isinstance(handler, OutgoingLink) and handler.subscription is not None:
                handler.subscription.detached(False)
            if not isinstance(handler, ControlLink) and handler.created_node is not None:
                self.temporaries.release(handler.created_node)
        handlers.clear()
        self.broker.nodes.subscriptions.ended(session)
        self._cleanup.ended(session)

    def _abandon_all(self, deliveries: list[Delivery]) -> None:
        """Start a job that applies each link's default outcome to these unsettled deliveries.

        The job gets its own map from link to consumer, because ``link.context`` may be cleared before it finishes.
        """
        links = ((link, link.context) for link in {delivery.link for delivery in deliveries})
        consumers = {link: consumer for link, consumer in links if isinstance(consumer, OutgoingLink)}
        self.broker.jobs.start(AbandonJob(self.broker.settlement, deliveries, consumers))

    def end(self, reason: str = "the connection was lost") -> None:
        """End all sessions and delete the temporary nodes."""
        if self.ended:
            return
        if self.engine.pending_disposition is not None:
            for event in self.engine.finish_disposition():  # a disposition frame applies in full or not at all
                self._disposed(*event[1:])
        self.ended = True
        # Roll back first, so that messages acknowledged in a transaction are treated as rolled back, not as deliveries
        # that never got an outcome.
        for session in self._sessions:
            for handler in session.context:
                if isinstance(handler, ControlLink):
                    handler.lost(reason)
        for session in self._sessions:
            self._clean_up_session(session)
        self._sessions.clear()
        self.broker.nodes.subscriptions.ended(self)
        self.broker.freezes.release_owner(self)
        self.temporaries.close()
        self.reply_queues.clear()
        self.leases = Leases()
        self.stalled.clear()
        self.half_sent.clear()
        self.held_control_links.clear()
        self.downloading.clear()
        self.broker.uploads.update(self, search=False)
        self.broker.forget(self)

    def sever(self, settlement: Settlement) -> None:
        """Lose the connection in the middle of its input, with all unwritten output, as a test's fault requires.

        ``settlement`` takes the broker's place for the messages that the connection holds.
        """
        broker = self.broker
        usual, broker.settlement = broker.settlement, settlement
        try:
            self.drop_batch()
            self.end()
        finally:
            broker.settlement = usual
        self.engine.receive_eof()
        while self.engine.take_output():
            pass
        self.schedule_output()

    def drop_batch(self) -> None:
        """Discard the engine events not yet handled.

        Deliveries whose dispositions are discarded with them get their link's default outcome.
        """
        settlement = self.broker.settlement
        for event in self._batch:
            if event[0] == events.DISPOSED:
                for delivery in event[2]:
                    consumer = delivery.link.context
                    if isinstance(consumer, OutgoingLink):
                        consumer.abandon(settlement, delivery)
        super().drop_batch()


HANDLERS: Final[dict[int, Callable[..., None]]] = {
    events.OPENED: ServerConnection._opened,
    events.CLOSED: ServerConnection._closed,
    events.BEGUN: ServerConnection._begun,
    events.ENDED: ServerConnection._ended,
    events.ATTACHED: ServerConnection._attached,
    events.DETACHED: ServerConnection._detached,
    events.FLOWED: ServerConnection._flowed,
    events.DELIVERED: ServerConnection._delivered,
    events.ABORTED: ServerConnection._aborted,
    events.DISPOSED: ServerConnection._disposed,
    events.MISSED: ServerConnection.record_dropped,
    events.FAILED: ServerConnection._failed,
    events.AUTHENTICATED: ServerConnection._authenticated,
    events.SASL_DEFERRED: lambda connection, check: connection.login.defer_check(check),
    events.SASL_DECIDED: lambda connection, verdict: connection.login.complete(verdict),
    events.OVERSIZE: ServerConnection._oversize_begun,
    events.OVERSIZE_ENDED: ServerConnection._oversize_ended,
}
ServerConnection.handlers = HANDLERS
