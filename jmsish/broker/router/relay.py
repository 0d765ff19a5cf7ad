"""Relaying of link-routed sessions and links between a client (the *near* side) and a broker (the *far* side).

Each near session and link has exactly one far counterpart, so ordering, windows and transactions behave as they would
without the router. Attach, flow, transfer, disposition and detach frames are relayed in order with all their fields. An
attach, detach, drain or echo is answered only after the other side has answered it.

Ending a link or session ends its counterpart. The router invents no outcomes for the deliveries of a lost session: only
the broker can decide them.

A *link route* is an address prefix whose links are relayed to one broker, possibly through other routers. A large
message is *streamed*: forwarded while it is still arriving.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.links.coordinator import allows_rejected
from jmsish.broker.links.size_limit import DESCRIPTION, LINK
from jmsish.broker.router.authorization import check_user
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.forwarding import ForwardedMessage
from jmsish.broker.router.ingress import STREAM_THRESHOLD, IncomingEndpoint, discard_stream
from jmsish.codec.conditions import CONNECTION_FORCED, EngineStateError, PeerLimitError
from jmsish.codec.states import AmqpError, DeliveryState, Rejected, TransactionalState
from jmsish.codec.termini import Coordinator
from jmsish.engine.endpoint import LOCAL_OPEN
from jmsish.types import Symbol

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from jmsish.broker.router.interfaces import RouterLinkHost
    from jmsish.engine.delivery import Delivery
    from jmsish.engine.link import Link
    from jmsish.engine.session import EngineSession


class RelayIn(IncomingEndpoint):
    """The endpoint of a relayed link that receives messages."""

    __slots__ = ("_out", "drain_pending", "echo_pending", "relay", "waiting")

    def __init__(self, connection: RouterLinkHost, link: Link, relay: RelayLink) -> None:
        super().__init__(connection, link)
        self.relay = relay
        self._out: RelayOut | None = None
        self.echo_pending = False
        self.drain_pending = False
        self.waiting: deque[ForwardedMessage] = deque()
        link.stream_threshold = STREAM_THRESHOLD
        self._checks_user_id &= not relay.is_control

    @property
    def out(self) -> RelayOut | None:
        """The endpoint that sends these messages on from the other side of the relay, or None until it exists."""
        if self._out is None:
            other = self.relay.other(self.link)
            end = None if other is None else other.context
            self._out = end if isinstance(end, RelayOut) else None
        return self._out

    @property
    def is_near(self) -> bool:
        """Whether this endpoint is on the client's side."""
        return self.link is self.relay.near

    def attached(self) -> None:
        self.relay.attached()

    # --- flow

    def flowed(self) -> None:
        """Relay the sender's flow frame, which may answer an echo or complete a drain."""
        out = self.out
        if out is None or self.ended or not out.link.attached:
            return
        if out.link.drain and self.link.credit <= 0:
            self.drain_pending = True
        if self.link.echo_requested:
            self.link.echo_requested = False
            out.link.session.write_link_flow(out.link, echo=True)
            out.connection.schedule_output()
        self._answer_flow()

    def _answer_flow(self) -> None:
        """Send a pending drain or echo response once all earlier messages have been forwarded."""
        out = self.out
        if out is None or self.waiting:
            return
        if self.drain_pending:
            self.drain_pending = False
            out.link.drained()
        elif self.echo_pending:
            out.link.session.write_link_flow(out.link, echo=False)
        self.echo_pending = False
        out.connection.schedule_output()

    def relay_credit(self, out: RelayOut) -> None:
        """Relay the receiver's credit to the sender."""
        link, outgoing = self.link, out.link
        if self.ended or not link.attached:
            return
        if outgoing.echo_requested:
            outgoing.echo_requested = False
            self.echo_pending = True
        link.flow(
            max(outgoing.credit - len(self.waiting), 0),
            drain=outgoing.drain,
            echo=self.echo_pending,
            properties=outgoing.flow_properties,
        )
        self.connection.schedule_output()

    # --- messages

    def delivered(self, delivery: Delivery) -> None:
        """Forward or queue a complete message, or the start of a streamed one."""
        if self.ended:
            return
        if self._checks_user_id:
            try:
                check_user(self.connection, delivery)
            except Rejection as rejection:
                self._refuse(delivery, rejection.error)
                return
        out = self._out or self.out
        if (
            out is not None
            and delivery.complete
            and not (self.waiting or self.relay.is_control)
            and out.link.local_open
            and out.can_take
        ):
            out.forward(self, delivery)
            if (self.drain_pending or self.echo_pending) and self.link.credit <= 0:
                self._answer_flow()
            return
        self.waiting.append(ForwardedMessage(self, delivery))
        self.relay.wake()

    def _refuse(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a message on the broker's behalf.

        If the sender cannot receive the outcome, for example because it pre-settled the message, close the link. If
        such a message belongs to a transaction, close the connection instead, so that the rest cannot be committed.
        """
        if not delivery.complete:
            discard_stream(delivery)
        link, state = self.link, delivery.remote_state
        outcome = Rejected(error)
        response = TransactionalState(state.txn_id, outcome) if isinstance(state, TransactionalState) else outcome
        if delivery.remote_settled or not allows_rejected(link.remote_source):
            if response is outcome:
                dropped = self.unforwarded(ended_here=True)
                self._end(error)
                self.report_dropped(dropped)
            else:
                self.connection.close(error)
        else:
            link.session.disposition(delivery, response, True)
            out = self.out
            if out is not None:
                self.relay_credit(out)  # The broker never saw the message, so the sender gets its credit back.
        self.connection.schedule_output()

    def wake(self) -> None:
        """Forward waiting messages while the outgoing link can take them."""
        out = self.out
        if out is not None and not out.link.attached:
            return
        while self.waiting and out is not None and out.can_take:
            if self.relay.is_control:
                # A discharge must not overtake earlier transfers or dispositions on any session.
                if self.relay.session.path.is_busy:
                    out.connection.after_input(self.relay.wake)
                    return
                out.connection.engine.flush_dispositions()
            self.waiting.popleft().start((out,))
            out.connection.schedule_output()
        if not self.waiting and (self.drain_pending or self.echo_pending) and self.link.credit <= 0:
            self._answer_flow()

    def reject_malformed(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a malformed streamed message and close the link."""
        self._stop(delivery, error, error)

    def refuse_oversize(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a message above the router's size limit, even if the broker would accept it."""
        closes = self.connection.permissions.on_oversize != LINK
        self._stop(delivery, error, None if closes else AmqpError(CONNECTION_FORCED, DESCRIPTION))

    def _stop(self, delivery: Delivery, error: AmqpError, rollback_error: AmqpError | None) -> None:
        """Reject a message and close its link.

        If a transaction could still commit without the message, end the client's connection or session with
        ``rollback_error``. Pass None if the connection is about to be closed anyway.
        """
        if isinstance(delivery.context, ForwardedMessage):
            self.aborted(delivery)
        else:
            discard_stream(delivery)
        session, state, outcome = self.link.session, delivery.remote_state, Rejected(error)
        in_transaction = isinstance(state, TransactionalState) and not delivery.aborted
        cannot_reject = delivery.remote_settled or not allows_rejected(self.link.remote_source)
        if not (cannot_reject or delivery.settled):  # a relayed rejection may already have settled it
            response = TransactionalState(state.txn_id, outcome) if isinstance(state, TransactionalState) else outcome
            session.disposition(delivery, response, True)
        dropped = [each for each in self.unforwarded(ended_here=True) if each is not delivery]
        self._end(error)
        if rollback_error is not None:
            if in_transaction and cannot_reject:
                self.connection.force_rollback(session, rollback_error)
            self.report_dropped(dropped)

    def _end(self, error: AmqpError) -> None:
        """Close both sides of the link because of an error by the sender."""
        self.link.detach(closed=True, error=error)
        other = self.relay.other(self.link)
        if other is not None:
            other.detach(closed=True)
        self.stop_relaying()

    # --- the forwarding.Upstream protocol

    def relay_state(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        """Relay a delivery state to the sender."""
        relay, connection = self.relay, self.connection
        if relay.session.ended:
            return
        if relay.is_control:
            # The outcomes of a transaction's sends must precede the outcome of its discharge.
            connection.engine.flush_dispositions()
        delivery.link.session.disposition(delivery, state, settled)
        connection.schedule_output()

    def data_consumed(self) -> None:
        self.connection.schedule_output()

    def finished(self, message: ForwardedMessage) -> None:
        if message in self.waiting:
            self.waiting.remove(message)

    def direct_finished(self) -> None:
        """Do nothing: the broker manages the credit."""

    # --- cleanup

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        dropped = self.unforwarded(ended_here=False)
        self._abort_partial()
        self.relay.detached(self.link, closed, error)
        self.report_dropped(dropped)

    def unforwarded(self, *, ended_here: bool) -> list[Delivery]:
        """Return the deliveries that ending the link now would drop.

        A partly received delivery counts only if the router ends the link (``ended_here``). A sender that detaches
        withdraws that delivery itself.
        """
        if not self.is_near or self.ended:
            return []
        unfinished = self.link.current
        dropped = [message.delivery for message in self.waiting if message.delivery is not unfinished]
        if ended_here and unfinished is not None and not unfinished.oversize:
            dropped.append(unfinished)
        return dropped

    def report_dropped(self, deliveries: list[Delivery]) -> None:
        """Prevent the transactions of dropped deliveries from committing."""
        for delivery in deliveries:
            self.connection.record_dropped(self.link.session, f"the link {self.link.name!r}", delivery.remote_state)

    def stop_relaying(self) -> None:
        """Stop relaying and discard the waiting messages."""
        self.ended = True
        self._abort_partial()
        waiting, self.waiting = self.waiting, deque()
        for message in waiting:
            message.forget()

    def lost(self) -> None:
        """Do nothing: the `RelaySession` ends the other side."""


class RelayOut(Egress):
    """The endpoint of a relayed link that sends messages."""

    __slots__ = ("relay",)

    def __init__(self, connection: RouterLinkHost, link: Link, relay: RelayLink) -> None:
        super().__init__(connection, link, relay, is_local=False)
        self.relay = relay

    def attached(self) -> None:
        self.relay.attached()

    @property
    def has_pending_flow(self) -> bool:
        """Whether the receiver sent credit, drain or echo before the attach was answered.

        A flow frame is relayed right after the attach only if this is true. An unrequested one would break a
        subscription lookup (an attach without a source), which brokers reject if a flow follows it.
        """
        link = self.link
        return link.credit > 0 or link.drain or link.echo_requested

    def flowed(self) -> None:
        """Relay the receiver's flow frame."""
        source = self.relay.incoming
        if source is not None and not self.stopped:
            source.wake()
            source.relay_credit(self)

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.relay.detached(self.link, closed, error)

    def stop_relaying(self) -> None:
        """Stop sending and abort a partially sent message."""
        if self.streaming is not None:
            self.streaming.message.abort()
        self.stopped = True
        self.queue.clear()

    def lost(self) -> None:
        """Do nothing: the `RelaySession` ends the other side."""


RelayEnd = RelayIn | RelayOut


ROUTE: Final = Symbol("jmsish-route")
"""The attach property with which a router tells the next one where a relayed link leads and whose it is.

It is a list of the broker id (``router/connector``), the client's connection (``router/number``), the client's link
name and its container id.
"""


class RelayPath:
    """The onward connection that carries one client's links towards one broker."""

    __slots__ = ("_on_closed", "connection", "container", "broker_id", "origin", "sessions", "inbound")

    def __init__(
        self,
        on_closed: Callable[[RelayPath], None],
        inbound: RouterLinkHost,
        broker_id: str,
        origin: str,
        container: str,
    ) -> None:
        self._on_closed = on_closed
        self.inbound = inbound
        """The connection of the client or of the previous router."""
        self.broker_id = broker_id
        """The destination, as ``router/connector``."""
        self.origin = origin
        """The client's connection, as ``router/number``."""
        self.container = container
        """The client's container id, which is presented to the broker."""
        self.connection: RouterLinkHost | None = None
        self.sessions: list[RelaySession] = []

    @property
    def is_hop(self) -> bool:
        """Whether the onward connection leads to another router."""
        return self.connection is not None and self.connection.is_neighbour

    @property
    def is_busy(self) -> bool:
        """Whether any session has messages that have not been forwarded yet."""
        return any(session.is_busy for session in self.sessions)

    def opened(self, connection: RouterLinkHost) -> None:
        """Begin the waiting sessions on the newly opened connection."""
        self.connection = connection
        for session in self.sessions[:]:
            session.open()

    def failed(self, error: AmqpError) -> None:
        """Detach all links, because the onward connection failed."""
        self._on_closed(self)
        for session in self.sessions[:]:
            session.refuse(error)

    def leave(self, session: RelaySession) -> None:
        """Remove a session, and close the path after the last one."""
        if session in self.sessions:
            self.sessions.remove(session)
        if not self.sessions:
            self._on_closed(self)


class RelaySession:
    """The broker-side counterpart of a client-side session, and the links relayed between them."""

    __slots__ = ("far", "links", "ended", "path")

    def __init__(self, path: RelayPath) -> None:
        self.path = path
        self.far: EngineSession | None = None
        self.links: list[RelayLink] = []
        self.ended = False
        path.sessions.append(self)
        self.open()

    def open(self) -> None:
        """Begin the far session and attach the waiting links, if the onward connection is open."""
        connection = self.path.connection
        if self.ended or connection is None:
            return
        try:
            self.far = connection.begin_session(self.far_lost)
        except EngineStateError as error:
            self.refuse(AmqpError("amqp:resource-limit-exceeded", str(error)))
            return
        for link in self.links[:]:
            link.attach_far()

    @property
    def is_busy(self) -> bool:
        """Whether messages for the broker, excluding coordinator requests, are still waiting."""
        if self.far is not None and self.far.backlog:
            return True
        return any(
            end.streaming is not None or bool(link.incoming and link.incoming.waiting)
            for link in self.links
            if not link.is_control
            for end in link.ends.values()
            if isinstance(end, RelayOut) and end.link is link.far
        )

    def refuse(self, error: AmqpError) -> None:
        """Detach all links, because the far session is unavailable."""
        self.ended = True
        for link in self.links[:]:
            link.fail(error)
        self.links.clear()
        self.path.leave(self)

    def add(self, link: RelayLink) -> None:
        self.links.append(link)
        if self.far is not None:
            link.attach_far()

    def near_lost(self) -> None:
        """End the far session after the near one ended."""
        if self.ended:
            return
        self.ended = True
        for link in self.links:
            link.stop_relaying()
        self.links.clear()
        if self.far is not None and self.path.connection is not None:
            self.path.connection.end_session(self.far)
        self.path.leave(self)

    def far_lost(self, error: AmqpError) -> None:
        """Detach the near links with an error after the far session ended."""
        if not self.ended:
            self.refuse(error)


class RelayLink:
    """A client-side link (``near``) and its broker-side counterpart (``far``)."""

    __slots__ = ("_forwarding", "far", "is_control", "name", "near", "ended", "session")

    def __init__(self, session: RelaySession, near: Link, name: str, connection: RouterLinkHost) -> None:
        self.session = session
        self.near = near
        self.name = name
        self.far: Link | None = None
        self.ended = False
        self.is_control = isinstance(near.remote_target, Coordinator)
        """Whether the link leads to a transaction coordinator. It is unrelated to the routers' control links."""
        self._forwarding = False
        near.relays_echo = True
        self._create_endpoint(connection, near)

    def _create_endpoint(self, connection: RouterLinkHost, link: Link) -> RelayEnd:
        end = RelayOut(connection, link, self) if link.is_sender else RelayIn(connection, link, self)
        link.context = end
        return end

    @property
    def ends(self) -> dict[Link, RelayEnd]:
        """The endpoints that currently exist, by link."""
        links = (self.near,) if self.far is None else (self.near, self.far)
        return {link: link.context for link in links if link.context is not None}

    def other(self, link: Link) -> Link | None:
        """Return the counterpart of a link."""
        return self.far if link is self.near else self.near

    @property
    def incoming(self) -> RelayIn | None:
        """The endpoint that receives messages."""
        link = self.far if self.near.is_sender else self.near
        end = None if link is None else link.context
        return end if isinstance(end, RelayIn) else None

    def wake(self) -> None:
        """Forward waiting messages. Re-entrant calls are ignored."""
        source = self.incoming
        if source is not None and not self._forwarding:
            self._forwarding = True
            source.wake()
            self._forwarding = False

    @property
    def is_idle(self) -> bool:
        """Always true. A drain is relayed to the broker, so it never waits for this router's dispatch."""
        return True

    def remove_receiver(self, egress: Egress) -> None:
        """Do nothing: the broker tracks its receivers."""

    def attach_far(self) -> None:
        """Attach the far link with the fields of the client's attach."""
        session, near, path = self.session.far, self.near, self.session.path
        connection = path.connection
        assert session is not None and connection is not None
        properties: dict[Any, Any] | Mapping[Any, Any] | None = near.remote_properties
        name = self.name
        if path.is_hop:
            properties = {**(properties or {}), ROUTE: [path.broker_id, path.origin, self.name, path.container]}
            name = f"{path.origin}:{self.name}"
        attach = session.receiver if near.is_sender else session.sender
        try:
            self.far = far = attach(
                name,
                source=near.remote_source,
                target=near.remote_target,
                snd_settle_mode=near.remote_snd_settle_mode,
                rcv_settle_mode=near.remote_rcv_settle_mode,
                properties=properties,
                offered_capabilities=near.remote_offered_capabilities,
                desired_capabilities=near.remote_desired_capabilities,
                max_message_size=near.remote_max_message_size,
            )
        except PeerLimitError as limit:
            self.fail(AmqpError(limit.condition, limit.description))
            return
        except EngineStateError as error:
            self.fail(AmqpError("amqp:resource-limit-exceeded", str(error)))
            return
        far.relays_echo = True
        far.stream_threshold = 0 if far.is_sender else STREAM_THRESHOLD
        session.context.append(self._create_endpoint(connection, far))
        connection.schedule_output()

    # --- peer events

    def attached(self) -> None:
        """Relay the far side's attach response."""
        near, far = self.near, self.far
        if far is None or self.ended or not near.allows(LOCAL_OPEN):
            return
        if (far.remote_target if far.is_sender else far.remote_source) is None and not self._is_lookup:
            return  # The link was rejected; a detach with the reason follows.
        near.snd_settle_mode, near.rcv_settle_mode = far.remote_snd_settle_mode, far.remote_rcv_settle_mode
        limits = [limit for limit in (far.remote_max_message_size, near.max_message_size) if limit]
        near.attach(
            source=far.remote_source,
            target=far.remote_target,
            offered_capabilities=far.remote_offered_capabilities,
            max_message_size=min(limits, default=0),
            properties=far.remote_properties,
        )
        for end in self.ends.values():
            if isinstance(end, RelayIn) or end.has_pending_flow:
                end.flowed()
        _schedule_output(near)

    @property
    def _is_lookup(self) -> bool:
        return self.near.is_sender and self.near.remote_source is None

    def detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        """Relay a detach. The peer that detached first gets its response only after the other peer has responded."""
        other = self.other(link)
        if link.local_closed or other is None or self.ended:
            self._finish_detach(link, closed, error)
            return
        if other.local_closed:
            link.detach(closed=closed)
            return
        if link is self.far and self.near.allows(LOCAL_OPEN):
            self.near.refuse(
                error or AmqpError("amqp:internal-error", "the broker detached the link without giving a reason")
            )
            link.detach(closed=closed)
        else:
            other.detach(closed=closed, error=error)
            if isinstance(other.context, RelayIn):
                other.context.report_dropped(other.context.unforwarded(ended_here=True))
        _schedule_output(other)

    def _finish_detach(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        """Detach whichever side is still open, and remove the link from its session."""
        other = self.other(link)
        self.ended = True
        if not link.local_closed:
            link.detach(closed=closed)
        if other is not None and not other.local_closed:
            other.detach(closed=closed, error=error)
            _schedule_output(other)
        if self in self.session.links:
            self.session.links.remove(self)

    def fail(self, error: AmqpError) -> None:
        """Reject or detach the near link, because the far link is unavailable."""
        if self.ended:
            return
        end = self.near.context
        dropped = end.unforwarded(ended_here=True) if isinstance(end, RelayIn) else []
        self.stop_relaying()
        if self.near.allows(LOCAL_OPEN):
            self.near.refuse(error)
        else:
            self.near.detach(closed=True, error=error)
        if dropped:
            end.report_dropped(dropped)
        _schedule_output(self.near)

    def stop_relaying(self) -> None:
        """Stop relaying on both endpoints."""
        self.ended = True
        for end in self.ends.values():
            end.stop_relaying()


def _schedule_output(link: Link) -> None:
    """Schedule the output of the link's connection, if the link still has an endpoint."""
    if link.context is not None:
        link.context.connection.schedule_output()
