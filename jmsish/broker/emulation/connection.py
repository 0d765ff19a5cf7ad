"""A broker connection that refuses, alters or ignores requests wherever the emulated broker would."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.message_parser import EmulatedParser
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.products import Emulation
from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.links.transactions import UNKNOWN_ID, Enlistment
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.queues.entries import ACQUIRED, Entry
from jmsish.broker.queues.message_parser import MessageParser
from jmsish.broker.server.broker import Broker
from jmsish.broker.server.connection import HANDLERS, SOLE_CONNECTION, ServerConnection
from jmsish.codec import DecodeError
from jmsish.codec.conditions import DECODE_ERROR, NOT_IMPLEMENTED
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.states import (
    MODIFIED_FAILED,
    RELEASED,
    AmqpError,
    DeliveryState,
    Modified,
    Rejected,
    Released,
    TransactionalState,
)
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link, ReceiverLink
from jmsish.engine.session import EngineSession

_CHECKS_PER_TIMEOUT: Final = 10


class IdleLinkTimer:
    """Detaches an idle link, as Service Bus does. It polls, so that transfers do not have to reset a timer."""

    __slots__ = ("_connection", "_delivery_count", "_last_activity", "_link", "_timeout")

    def __init__(self, connection: ServerConnection, link: Link, timeout: float) -> None:
        self._connection = connection
        self._link = link
        self._timeout = timeout
        self._last_activity = connection.broker.now()
        self._delivery_count = link.delivery_count

    def schedule(self, now: float) -> None:
        self._connection.broker.call_at(now + self._timeout / _CHECKS_PER_TIMEOUT, self)

    def on_timer(self, now: float) -> None:
        link, handler = self._link, self._link.context
        if not link.attached or not isinstance(handler, (IncomingLink, OutgoingLink)):
            return
        if link.delivery_count != self._delivery_count:
            self._delivery_count, self._last_activity = link.delivery_count, now
        if now - self._last_activity < self._timeout:
            self.schedule(now)
            return
        minutes, seconds = divmod(int(self._timeout), 60)
        details = f"IdleTimerExpired: Idle timeout: 00:{minutes:02}:{seconds:02}"
        description = f"The link '{link.name}' is force detached. Details: {details}."
        handler.detach(AmqpError("amqp:link:detach-forced", description))
        self._connection.schedule_output()


class EmulatedControlLink(ControlLink):
    """A transaction control link with the emulated broker's credit, capabilities and errors."""

    __slots__ = ("_emulation",)

    def __init__(self, connection: EmulatedConnection, link: ReceiverLink) -> None:
        host: ServerConnection = connection
        super().__init__(host, link)
        self._emulation = emulation = connection.emulation
        self.capabilities, self.credit = emulation.coordinator_capabilities, emulation.coordinator_credit

    def reject_unknown(self, delivery: Delivery) -> None:
        description = "the transaction is unknown"
        match self._emulation.unknown_transaction:
            case "close":
                self._connection.close(AmqpError(DECODE_ERROR, description))
            case "detach":
                self._detach(AmqpError(UNKNOWN_ID, description))
            case "reject":
                self._refuse(delivery, AmqpError("amqp:illegal-state", description))


class EmulatedConnection(ServerConnection):
    """Applies an :class:`Emulation` to each engine event before the normal handling."""

    control_link_class: type[ControlLink] = EmulatedControlLink

    # HANDLERS maps engine events to ServerConnection's own functions, which would bypass the overrides in this class
    # and its subclasses. These lambdas look the method up on the connection instead.
    handlers = {
        **HANDLERS,
        events.OPENED: lambda connection: connection._opened(),
        events.ATTACHED: lambda connection, *event: connection._attached(*event),
        events.FLOWED: lambda connection, *event: connection._flowed(*event),
        events.DELIVERED: lambda connection, *event: connection._delivered(*event),
        events.DISPOSED: lambda connection, *event: connection._disposed(*event),
        events.DETACHED: lambda connection, *event: connection._detached(*event),
        events.ENDED: lambda connection, *event: connection._ended(*event),
        events.CLOSED: lambda connection, *event: connection._closed(*event),
    }

    def __init__(self, broker: Broker, *arguments: Any) -> None:
        super().__init__(broker, *arguments)
        assert isinstance(broker.nodes, EmulatedNodes)
        self._nodes: EmulatedNodes = broker.nodes
        self.emulation: Emulation = broker.nodes.emulation
        self._ignored_outcomes: dict[OutgoingLink, list[Entry]] = {}
        """For each link, the messages whose outcome was ignored because of ``only_accepts_in_transactions``. They stay
        acquired, and are requeued when the link ends.
        """

    def _opened(self) -> None:
        remote = self.engine.remote
        if remote is not None and not self.emulation.enforces_sole_connection:
            desired = tuple(name for name in remote.desired_capabilities if name != SOLE_CONNECTION)
            self.engine.remote = replace(remote, desired_capabilities=desired)
        super()._opened()

    # --- attaching

    def _attached(self, link: Link) -> None:
        if self.ended:
            return
        terminus = link.remote_source if link.is_sender else link.remote_target
        try:
            if isinstance(terminus, Coordinator) and not self.emulation.transactions:
                raise Rejection(NOT_IMPLEMENTED, "Transactions not supported")
            if isinstance(terminus, (Source, Target)):
                self._check_terminus(terminus)
            self.emulation.check_extensions(link.remote.properties or ())
            if isinstance(terminus, Source):
                for name, value in (terminus.filter or {}).items():
                    self.emulation.check_extensions((name, getattr(value, "descriptor", "")))
        except Rejection as rejection:
            self.refuse(link, rejection.error)
            return
        self._drop_ignored_settings(link)
        self._nodes.attaching = link
        try:
            super()._attached(link)
        finally:
            self._nodes.attaching = None
        handler = link.context
        if isinstance(handler, IncomingLink) and handler.queue is None:
            handler.unroutable = handler.unroutable or self.emulation.unroutable
        if handler is not None and self.emulation.link_idle_timeout:
            IdleLinkTimer(self, link, self.emulation.link_idle_timeout).schedule(self.broker.now())

    def _check_terminus(self, terminus: Source | Target) -> None:
        """Raise if the emulated broker would refuse a link with this terminus."""

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Parse a source's filters. Without ``subject_filters``, binding filters are kept only for an exchange."""
        filters, link = super().read_filters(requested), self._nodes.attaching
        if link is not None and isinstance(link.remote_source, Source) and not self.emulation.subject_filters:
            if self._nodes.exchange_of(link.remote_source.address or "", "") is None:
                return replace(filters, binding_filters=())
        return filters

    def _drop_ignored_settings(self, link: Link) -> None:
        """Remove from the peer's attach whatever the emulated broker ignores."""
        emulation = self.emulation
        known = tuple(name for name in link.remote.desired_capabilities if name in emulation.link_capabilities)
        link.remote = replace(link.remote, desired_capabilities=known)
        source = link.remote_source
        if not link.is_sender or not isinstance(source, Source):
            return
        if not emulation.shared_subscriptions:
            capabilities = tuple(name for name in source.capabilities if name not in ("shared", "global"))
            source = replace(source, capabilities=capabilities)
        if not emulation.browsing and source.distribution_mode == "copy":
            source = replace(source, distribution_mode=None)
        link.remote = replace(link.remote, source=source)

    # --- incoming messages

    def create_parser(self) -> MessageParser:
        return EmulatedParser(self.broker.now, super().create_parser(), self.emulation)

    def _delivered(self, link: Link, delivery: Delivery) -> None:
        handler = link.context
        if isinstance(handler, IncomingLink) and not handler.ended:
            try:
                self._check_message(delivery.payload)
                self._accept_message(handler, delivery)
                return
            except Rejection as rejection:
                handler.detach(rejection.error)
            except DecodeError as error:
                handler.detach(AmqpError(DECODE_ERROR, f"the message cannot be read: {error}"))
        super()._delivered(link, delivery)  # On a detached link, this drops the message and fails its transaction.

    def _check_message(self, payload: bytes) -> None:
        """Raise ``Rejection`` if an annotation or application property requests a feature that is not emulated."""
        # Search the raw bytes first, so that most messages need no decoding.
        if any(prefix.encode() in payload for prefix in self.emulation.unsupported_extensions):
            message = ReceivedMessage(payload)
            self.emulation.check_extensions((*message.prefix.annotations, *message.application_properties()))

    def _accept_message(self, handler: IncomingLink, delivery: Delivery) -> None:
        """Pass an incoming message to its link's handler. An override may raise ``Rejection`` to close the link."""
        handler.posted(delivery)

    # --- outcomes

    def _disposed(
        self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool, sender_role: bool
    ) -> None:
        if sender_role:
            super()._disposed(session, deliveries, state, settled, sender_role)
        else:
            self._on_outcome(session, deliveries, state, settled)

    def _on_outcome(self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool) -> None:
        """Handle a receiver's disposition."""
        if not isinstance(state, TransactionalState):
            state = self._translate_outcome(state)
        elif self.emulation.only_accepts_in_transactions and isinstance(state.outcome, (Released, Modified, Rejected)):
            if settled:
                for delivery in deliveries:
                    self._ignored_outcomes.setdefault(delivery.link.context, []).append(delivery.context)
            deliveries = []
        elif (outcome := self._translate_outcome(state.outcome)) is not state.outcome:
            state = replace(state, outcome=outcome)
        super()._disposed(session, deliveries, state, settled, False)

    def _translate_outcome(self, outcome: DeliveryState | None) -> DeliveryState | None:
        """Return the outcome that has the effect which ``outcome`` has on the real broker. Often it is the same one."""
        undeliverable = isinstance(outcome, Modified) and outcome.undeliverable_here
        return Rejected(None) if undeliverable and self.emulation.undeliverable_here_is_rejected else outcome

    # --- closing

    def receive_eof(self) -> None:
        if not self.ended and not self.closed:
            for session in self._sessions:
                self._requeue_unsettled(session, self.emulation.connection_loss_counts_as_failure)
        super().receive_eof()

    def _closed(self, error: AmqpError | None) -> None:
        for session in self._sessions:
            self._requeue_unsettled(session, self.emulation.close_counts_as_failure)
        super()._closed(error)

    def _ended(self, session: EngineSession, error: AmqpError | None) -> None:
        if session in self._sessions:
            self._requeue_unsettled(session, self.emulation.close_counts_as_failure)
        super()._ended(session, error)

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        handler = link.context
        if isinstance(handler, OutgoingLink):
            self._requeue_unsettled(link.session, self.emulation.detach_counts_as_failure, link)
        super()._detached(link, closed, error)
        self._requeue_ignored(handler)

    def _clean_up_session(self, session: EngineSession) -> None:
        super()._clean_up_session(session)
        for consumer in list(self._ignored_outcomes):
            if consumer.link.session is session:
                self._requeue_ignored(consumer)

    def _requeue_unsettled(self, session: EngineSession, counted: bool | None, link: Link | None = None) -> None:
        """Requeue the unsettled messages of a session, or only those of ``link``, ignoring the default outcome.

        ``counted`` says whether their delivery count rises. If it is None, do nothing, so that the base class applies
        the link's default outcome as usual.
        """
        if counted is None:
            return
        outcome = MODIFIED_FAILED if counted else RELEASED
        for delivery in list(session.outgoing.values()):
            entry = delivery.context
            if link is not None and delivery.link is not link:
                continue
            if isinstance(entry, Entry) and entry.state == ACQUIRED and not isinstance(entry.enlistment, Enlistment):
                self.broker.settlement.apply_default(delivery.link.context, entry, outcome, seen=False)
                session.forget(delivery)

    def _requeue_ignored(self, consumer: OutgoingLink) -> None:
        outcome = MODIFIED_FAILED if self.emulation.ignored_outcome_counts_as_failure else RELEASED
        for entry in self._ignored_outcomes.pop(consumer, ()):
            self.broker.settlement.apply(consumer, entry, outcome)
