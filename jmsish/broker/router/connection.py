"""A router's connection to a client, a neighbouring router or the broker of a link route.

Engine events are processed in frame order. Each link has an *endpoint*, the object that handles its events (see
`LinkEndpoint`). It is stored in ``link.context``, and ``session.context`` lists the endpoints of a session.

A *neighbour* is a directly connected router. A *link route* is an address prefix whose links are relayed to a broker.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from sys import maxsize
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.limits import MAX_UINT
from jmsish.broker.links.authorization import LinkDenied, record_link_denied
from jmsish.broker.links.coordinator import SETTLE_SECOND
from jmsish.broker.router.attach import accept_link
from jmsish.broker.router.connectors import Connector
from jmsish.broker.router.control import (
    EDGE_KEYS_LIMIT,
    KEYS_LIMIT,
    ControlReceiver,
    ControlSender,
    validate_edge_update,
)
from jmsish.broker.router.egress import OUTPUT_LIMIT, Egress
from jmsish.broker.router.forwarding import Copy, ForwardedMessage, forget_copies
from jmsish.broker.router.ingress import IncomingEndpoint, Ingress
from jmsish.broker.router.link_routes import RelayConnector
from jmsish.broker.router.management import execute_request
from jmsish.broker.router.relay import RelayIn, RelayOut, RelaySession
from jmsish.broker.router.roles import (
    CAPABILITIES,
    EDGE,
    INTER_ROUTER,
    NORMAL,
    RouterIdentity,
    read_router_identity,
    validate_neighbour,
)
from jmsish.broker.router.routing_table import ROUTER, RoutingLoopError, join_key
from jmsish.broker.server.base_connection import BaseConnection
from jmsish.codec.conditions import CONNECTION_FORCED, RESOURCE_LIMIT_EXCEEDED, EngineStateError
from jmsish.codec.states import AmqpError, TransactionalState
from jmsish.codec.termini import Coordinator, Source, Target, Terminus
from jmsish.engine import events
from jmsish.engine.endpoint import LOCAL_CLOSE
lazy from jmsish.broker.links.transactions import Transaction
lazy from jmsish.broker.router.address import Address
lazy from jmsish.broker.router.control import Update
lazy from jmsish.broker.router.management import ResponseRoute
lazy from jmsish.broker.router.node import RouterNode
lazy from jmsish.engine.connection import Engine
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link, ReceiverLink
lazy from jmsish.engine.session import EngineSession

FOREIGN_WINDOW: Final = 40
"""The incoming session window, in frames, for peers that lack jmsish's shared-window extension.

The extension (`engine.window_sharing`) limits the frames of large messages separately. Without it, only the
window bounds how much of a large message the router buffers, so the window must be small.
"""
ARTEMIS_WINDOW: Final = 4096
"""The same for Artemis. These 64 MiB are four times what a client prefetches by default.

If the window closes during a drain, Artemis (seen in 2.56) answers in the middle of a message, and counts that message
twice. It then ignores the next drain, or returns messages out of order.
"""


LinkEndpoint = Egress | Ingress | ControlReceiver | ControlSender | RelayIn


class RouterConnection(BaseConnection):
    """Handles the engine events of one inbound or outbound router connection."""

    def __init__(
        self,
        node: RouterNode,
        engine: Engine,
        number: int,
        *,
        identity: str | None = None,
        peer: str = "",
        listener_role: str | None = NORMAL,
        connector: Connector | RelayConnector | None = None,
    ) -> None:
        super().__init__(engine, number, identity, peer)
        self.node = self.broker = node
        self.listener_role = listener_role
        """The role of the listener that accepted the connection. None permits any role."""
        self.connector = connector
        """The connector that opened this outbound connection, or None for an inbound one."""
        self.transactions: dict[bytes, Transaction] = {}
        """Always empty: a client's transactions live at the broker of its link route."""
        self.max_unsettled = maxsize
        """Limit on unsettled deliveries per session and direction. It does not apply to neighbouring routers."""
        self.neighbour: RouterIdentity | None = None
        self.control_sender: ControlSender | None = None
        self.control_receiver: ControlReceiver | None = None
        self.reply_links: dict[str, ResponseRoute] = {}
        """Links that receive management responses, by target address."""
        self.sessions: list[EngineSession] = []
        self._relay_sessions: dict[EngineSession, Callable[[AmqpError], None]] = {}
        """Sessions begun for link routes, each with the callback that reports its loss."""
        self._unanswered: dict[RelaySession, EngineSession] = {}
        """The sessions that the peer has ended or closed, by the relayed session for which the answer waits."""
        self._flows_left: Counter[Link] = Counter()
        """The number of each link's unhandled flow frames in the batch ``_counted_batch``."""
        self._counted_batch: object = None
        self._after_input: dict[Callable[[], None], None] = {}
        self._after_output: dict[Callable[[], None], None] = {}
        self._egress_count = 0

    def __repr__(self) -> str:
        description = f"router {self.neighbour.id!r}" if self.neighbour else f"client {self.container_id!r}"
        return f"<RouterConnection {self.number} {description} {self.peer}>"

    @property
    def is_neighbour(self) -> bool:
        """Whether the peer is a router of this network."""
        return self.neighbour is not None

    @property
    def is_broker(self) -> bool:
        """Whether the peer is a broker at the end of a link route."""
        return self.connector is not None and self.connector.role == NORMAL

    @property
    def max_message_size(self) -> int:
        """The size limit for incoming messages, in bytes, or 0 for none.

        There is none if the peer is an interior router, because its messages were checked where they entered the
        network.
        """
        trusted = self.is_neighbour and (self.connector is not None or self.neighbour_role == INTER_ROUTER)
        return 0 if trusted else self.permissions.max_message_size

    @property
    def neighbour_role(self) -> str:
        return NORMAL if self.neighbour is None else self.neighbour.role

    # --- output and backpressure

    def schedule_output(self) -> None:
        self.node.with_output[self] = None

    def take_output(self) -> bytes:
        """Return the pending output and resume the senders that waited for buffer space."""
        if self.engine.has_events:
            self.process_events()
        data = self.engine.take_output()
        if self._after_output:
            callbacks, self._after_output = self._after_output, {}
            for resume in callbacks:
                resume()
        if self.engine.out_size:
            self.schedule_output()
        return data

    @property
    def is_full(self) -> bool:
        """Whether the output buffer is too full to forward more messages to this connection."""
        return self.engine.out_size >= OUTPUT_LIMIT

    def after_output(self, resume: Callable[[], None]) -> None:
        """Call ``resume`` after the driver has taken the pending output, which frees buffer space."""
        self._after_output[resume] = None
        self.schedule_output()

    def after_input(self, resume: Callable[[], None]) -> None:
        """Call ``resume`` after the next input, which may settle deliveries or open a window."""
        self._after_input[resume] = None

    def after_batch(self) -> None:
        self._flows_left.clear()
        if self._after_input:
            callbacks, self._after_input = self._after_input, {}
            for resume in callbacks:
                resume()

    # --- open handshake

    def _opened(self) -> None:
        self._handle_open()
        if self.connector is None and not self.is_neighbour:
            self.max_unsettled = self.node.config.limits.max_unsettled or maxsize
        self.engine.limit_message_size(self.max_message_size, self._batch)

    def _handle_open(self) -> None:
        """Identify the peer from its open frame, and accept or reject it."""
        engine, connector = self.engine, self.connector
        remote = engine.remote
        if remote is None or engine.output_closed:
            return
        self.container_id = remote.container_id
        if self.is_broker and "artemis" in str((remote.properties or {}).get("product")).lower():
            engine.incoming_window = ARTEMIS_WINDOW
            engine.unread_limit = ARTEMIS_WINDOW * engine.max_frame_size
        elif not engine.shares_windows:
            engine.incoming_window = FOREIGN_WINDOW
            for session in engine.remote_sessions.values():
                session.narrow_window(FOREIGN_WINDOW)
        if connector is not None and any(event[0] == events.CLOSED for event in self._batch):
            return  # The peer rejected the connection; its close frame carries the reason.
        try:
            peer_router = read_router_identity(remote)
        except ValueError as error:
            self.reject(str(error), "amqp:invalid-field")
            return
        if connector is None and peer_router is not None:
            engine.offered_capabilities = (CAPABILITIES[peer_router.role],)
        reason = self._rejection_reason(peer_router)
        if reason is not None:
            self.reject(reason)
        elif connector is not None:
            self._add_neighbour(peer_router)
            connector.opened()
        elif self.node.admit(self, NORMAL if peer_router is None else peer_router.role):
            if peer_router is None:
                engine.channel_max = self.node.config.limits.max_sessions - 1
            else:
                # A neighbour carries the sessions and links of many clients, and enforces their limits itself.
                self.permissions = replace(
                    self.permissions, max_sessions=0, max_session_window=0, max_senders=None, max_receivers=None
                )
            self.open_with_limits()
            self._add_neighbour(peer_router)

    def _rejection_reason(self, peer_router: RouterIdentity | None) -> str | None:
        """Return why the peer does not fit the connection's role or the network, or None if it does."""
        node, connector = self.node, self.connector
        role = self.listener_role if connector is None else connector.role
        if peer_router is None:
            if role in (None, NORMAL):
                return None
            if connector is not None:
                return f"peer {self.container_id!r} is not a router"
            return f"this listener accepts only routers in the role {role!r}"
        text = validate_neighbour(
            peer_router,
            router=node.router_id,
            mode=node.mode,
            role=peer_router.role if role is None else role,
            is_initiator=connector is not None,
            has_uplink=node.uplink is not None,
        )
        if text is None and node.routing_table.distance(ROUTER + peer_router.id) is not None:
            return self._describe_loop(peer_router.id)
        return text

    def _describe_loop(self, router: str) -> str:
        return (
            f"router {router!r} is already reachable from {self.node.router_id!r}: "
            "the network would contain a loop, or two routers have the same id"
        )

    def _add_neighbour(self, peer_router: RouterIdentity | None) -> None:
        """If the peer is a router, register it and start advertising routes to it."""
        if peer_router is None:
            return
        node, engine = self.node, self.engine
        self.neighbour = peer_router
        engine.limits = replace(engine.limits, max_links=MAX_UINT)  # A neighbour carries many clients' links.
        node.routing_table.add_neighbour(self)
        node.neighbours[self] = None
        node.routes_changed(node.routing_table.learn(self, {ROUTER + peer_router.id: 0}, ()))
        if isinstance(self.connector, Connector):
            self.connector.router = peer_router.id
        else:
            node.routing_table.add_local(join_key(peer_router.role, peer_router.id, node.router_id))
        session = self._new_session()
        self.control_sender = ControlSender(self, session)
        session.context.append(self.control_sender)

    def _new_session(self) -> EngineSession:
        session = self.engine.begin()
        session.context = []
        self.sessions.append(session)
        return session

    def reject(self, text: str, condition: str = "amqp:not-allowed") -> None:
        """Log the reason and close the connection with it."""
        self.node.log_rejected_peer(self, text)
        self.close(AmqpError(condition, text))

    def apply_update(self, update: Update) -> None:
        """Validate a neighbour's route update and apply it to the routing table."""
        peer_router = self.neighbour
        is_edge = peer_router is not None and peer_router.mode == EDGE
        problem = validate_edge_update(update, peer_router.id) if peer_router is not None and is_edge else None
        limit = EDGE_KEYS_LIMIT if is_edge else KEYS_LIMIT
        if problem is None and self.node.routing_table.count(self) + len(update.add) > limit:
            problem = f"too many addresses and routes: a neighbour may advertise at most {limit}"
        if problem is not None:
            self.reject(problem)
            return
        try:
            changed = self.node.routing_table.learn(self, update.add, update.remove)
        except RoutingLoopError as error:
            self.reject(self._describe_loop(error.router))
            return
        self.node.routes_changed(changed)

    def handle_request(self, ingress: Ingress, delivery: Delivery) -> None:
        """Execute a management request with the permissions of this connection."""
        execute_request(self, ingress, delivery)

    def open_egress(self, address: Address, incoming: Link) -> Egress:
        """Open a link to this neighbour for the messages of one incoming link.

        The link gets its own session if a channel is free, so that a slow receiver does not block other links.

        Raises:
            EngineStateError: The attach exceeds the neighbour's frame size, or no handle is free.
        """
        try:
            session = self._new_session()
        except EngineStateError:
            assert self.control_sender is not None
            session = self.control_sender.link.session
        self._egress_count += 1
        try:
            link = session.sender(
                f"{self.node.router_id}:{self.number}:{self._egress_count}",
                source=Source(address=address.name),
                target=Target(address=address.name, capabilities=("topic",) if address.is_multicast else ()),
                rcv_settle_mode=incoming.rcv_settle_mode,
            )
        except EngineStateError:
            self._end_unused(session)
            raise
        egress = link.context = Egress(self, link, address, is_local=False)
        session.context.append(egress)
        self.schedule_output()
        return egress

    def begin_session(self, on_lost: Callable[[AmqpError], None]) -> EngineSession:
        """Begin a session for a link route. ``on_lost`` is called if the peer ends it or disconnects."""
        session = self._new_session()
        self._relay_sessions[session] = on_lost
        self.schedule_output()
        return session

    def end_session(self, session: EngineSession) -> None:
        """End a session that :meth:`begin_session` created."""
        self._relay_sessions.pop(session, None)
        if session in self.sessions:
            self.sessions.remove(session)
            session.context.clear()
            forget_copies(session)
            session.end()
            self.schedule_output()

    def remove_egress(self, link: Link) -> None:
        """Remove a link that :meth:`open_egress` created, and end its session if that is now empty."""
        session = link.session
        if session.context and link.context in session.context:
            session.context.remove(link.context)
        self._end_unused(session)
        self.schedule_output()

    def _end_unused(self, session: EngineSession) -> None:
        if not session.context and session in self.sessions:
            self.sessions.remove(session)
            session.end()

    # --- events

    def _closed(self, error: AmqpError | None) -> None:
        for session in self.sessions:
            self._end_relays(session, error)
        self.end("the peer closed the connection" if error is None else str(error))
        if not self._unanswered:
            self.engine.close()

    def _end_relays(self, session: EngineSession, error: AmqpError | None) -> None:
        for relay in self.node.link_routes.session_lost(session, is_clean=error is None):
            self._unanswered[relay] = session

    def relay_ended(self, relay: RelaySession, error: AmqpError | None) -> None:
        """Answer the peer's end or close if it waited for ``relay``. With ``error``, messages may have been lost."""
        session = self._unanswered.pop(relay, None)
        if session is None:
            return
        if session.remote_closed and (error is not None or session not in self._unanswered.values()):
            session.end(error)
        if session not in self._unanswered.values():
            self._cleanup.ended(session)
        if self.ended and self.engine.remote_closed and (error is not None or not self._unanswered):
            self.engine.close(error)
            self._free_ended()
        self.schedule_output()

    def _begun(self, session: EngineSession) -> None:
        if session.local_open or session.local_closed:
            return
        session.context = []
        self.accept_session(session, self.sessions)

    def _ended(self, session: EngineSession, error: AmqpError | None) -> None:
        if session in self.sessions:
            self.sessions.remove(session)
            self._end_relays(session, error)
            if session not in self._unanswered.values():
                session.end()
            self._lose_session(session, error)
        else:
            self._cleanup.ended(session)

    def _attached(self, link: Link) -> None:
        if self.ended:
            return
        endpoint = link.context
        if endpoint is not None:
            endpoint.attached()
            return
        try:
            link.context = accept_link(self, link)
        except Rejection as rejection:
            if isinstance(rejection, LinkDenied):
                record_link_denied(self, link, rejection)
            link.refuse(rejection.error)
            return
        link.session.context.append(link.context)

    def authorize_lookup(self, link: Link, source: Terminus | None) -> AmqpError | None:
        """Return an error if the client may not receive from the source that the broker found for a link's name."""
        if self.is_neighbour or not isinstance(source, Source) or source.address is None:
            return None
        if self.permissions.may_receive_from(source.address):
            return None
        denied = LinkDenied(f"not permitted to receive from {source.address!r}")
        record_link_denied(self, link, denied)
        return denied.error

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        endpoint: LinkEndpoint | None = link.context
        if endpoint is None:
            link.detach(closed=closed)
            return
        self._cleanup.detached(link)
        if endpoint in link.session.context:
            link.session.context.remove(endpoint)
            endpoint.detached(closed, error)

    def _flowed(self, link: Link, properties: Mapping[Any, Any] | None) -> None:
        endpoint = link.context
        if isinstance(endpoint, RelayOut) and not self._is_last_flow(link):
            # The link already has the last flow's credit, which must not overtake the releases that precede that flow.
            return
        if isinstance(endpoint, (Egress, ControlSender, RelayIn)):
            endpoint.flowed()

    def _is_last_flow(self, link: Link) -> bool:
        """Count a flow frame as handled, and return whether the batch has no other for its link."""
        if self._counted_batch is not self._batch:
            self._counted_batch = self._batch
            self._flows_left = Counter(event[1] for event in self._batch if event[0] == events.FLOWED)
        self._flows_left[link] -= 1
        return self._flows_left[link] <= 0

    def _delivered(self, link: Link, delivery: Delivery) -> None:
        endpoint: Ingress | ControlReceiver | RelayIn | None = link.context
        if endpoint is not None and not endpoint.ended:
            if link.rcv_settle_mode == SETTLE_SECOND and len(link.session.incoming) > self.max_unsettled:
                self._fail_unsettled_limit(link.session)
                return
            endpoint.delivered(delivery)
        else:
            self.record_dropped(link.session, f"the link {link.name!r}", delivery.remote_state)

    def _fail_unsettled_limit(self, session: EngineSession) -> None:
        count, limit = len(session.incoming), self.max_unsettled
        text = f"the session has {count} unsettled incoming messages; max_unsettled is {limit}"
        session.fail(AmqpError(RESOURCE_LIMIT_EXCEEDED, text))

    def record_dropped(self, session: EngineSession, where: str, state: Any) -> None:
        """Handle a transfer or outcome that was dropped because its link or session, named by ``where``, had ended.

        If the dropped frame belonged to a transaction, force a rollback: the broker never sees the frame and would
        commit the rest.
        """
        if isinstance(state, TransactionalState) and self._is_client_side(session):
            text = f"part of a transaction was dropped because the router ended {where}"
            self.force_rollback(session, AmqpError(CONNECTION_FORCED, text))

    def _is_client_side(self, session: EngineSession) -> bool:
        """Return whether the session's peer is a client, or a router that relays a client's messages to a broker."""
        if not self.is_neighbour:
            return self.connector is None
        return any(isinstance(end, RelayIn) and end.is_near for end in session.context or ())

    def force_rollback(self, session: EngineSession, error: AmqpError) -> None:
        """Make the broker roll back a client's transactions.

        If the client is connected directly, close its connection. If it is behind a neighbouring router, end only its
        session, because other clients share that connection.
        """
        if not self.is_neighbour:
            self.close(error)
        elif session.allows(LOCAL_CLOSE):
            session.fail(error)
            # A discharge may follow in this batch, before the session's failure is handled.
            self.node.link_routes.session_lost(session)
            self.schedule_output()

    def _partial(self, link: Link, delivery: Delivery) -> None:
        endpoint = link.context
        # A delivery that has completed in the meantime also gets a DELIVERED event.
        if isinstance(endpoint, IncomingEndpoint) and not endpoint.ended:
            if link.rcv_settle_mode == SETTLE_SECOND and len(link.session.incoming) > self.max_unsettled:
                self._fail_unsettled_limit(link.session)
            elif not delivery.complete:
                endpoint.stream_started(delivery)
        else:
            self.record_dropped(link.session, f"the link {link.name!r}", delivery.remote_state)

    def _arrived(self, link: Link, delivery: Delivery) -> None:
        if isinstance(link.context, IncomingEndpoint):
            link.context.data_arrived(delivery)

    def _sent(self, link: Link, delivery: Delivery) -> None:
        if isinstance(link.context, Egress):
            link.context.sent(delivery)

    def _aborted(self, link: ReceiverLink, delivery: Delivery) -> None:
        if delivery.oversize:
            self._oversize.ended(self, link, delivery)
        elif isinstance(link.context, IncomingEndpoint) and not link.context.ended:
            link.context.aborted(delivery)

    def _disposed(
        self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool, sender_role: bool
    ) -> None:
        if not sender_role:
            for delivery in deliveries:
                copy = delivery.context
                if isinstance(copy, Copy):
                    copy.disposed(state, settled)
        elif settled:
            for delivery in deliveries:
                endpoint = delivery.link.context
                if isinstance(endpoint, IncomingEndpoint):
                    endpoint.settled(delivery)

    def _failed(self, error: AmqpError) -> None:
        self.end(str(error))

    def _oversize_begun(self, link: ReceiverLink, delivery: Delivery) -> None:
        endpoint = link.context
        if endpoint is None or endpoint.ended:
            self.record_dropped(link.session, f"the link {link.name!r}", delivery.remote_state)
        elif isinstance(endpoint, ControlReceiver):
            endpoint.too_large()
        elif isinstance(endpoint, IncomingEndpoint) and isinstance(delivery.context, ForwardedMessage):
            endpoint.aborted(delivery)  # Stop forwarding the message now; the rejection may be sent later.
        self._oversize.begun(self, link, delivery)

    def count_endpoints(self) -> tuple[int, int, int]:
        """Return the number of sessions, of the peer's senders and of the peer's receivers."""
        links = [endpoint.link for session in self.sessions for endpoint in session.context]
        receivers = sum(link.is_sender for link in links)
        return len(self.sessions), len(links) - receivers, receivers

    def count_links(self, *, receivers: bool) -> int:
        """Count the peer's receivers or senders, excluding coordinator links."""
        links = [endpoint.link for session in self.sessions for endpoint in session.context]
        matching = [link for link in links if link.is_sender is receivers]
        return sum(not isinstance(link.remote_target, Coordinator) for link in matching)

    # --- cleanup

    def _lose_session(self, session: EngineSession, error: AmqpError | None) -> None:
        self.node.link_routes.session_lost(session)
        on_lost = self._relay_sessions.pop(session, None)
        if on_lost is not None:
            on_lost(error or AmqpError("amqp:session:ended", "the broker ended the session"))
        endpoints: list[LinkEndpoint] = session.context
        for endpoint in list(endpoints):
            endpoint.lost()
        endpoints.clear()
        closed_links = [egress for _, egress in self._grace_periods if egress.link.session is session]
        self._grace_periods = [
            (due, egress) for due, egress in self._grace_periods if egress.link.session is not session
        ]
        for egress in closed_links:
            egress.abandon_unsettled()
        forget_copies(session)
        if session not in self._unanswered.values():
            self._cleanup.ended(session)

    def end(self, reason: str = "the connection was lost") -> None:
        """Clean up after the connection. Its routes are removed first, so that nothing more is forwarded to it."""
        if self.ended:
            return
        self.ended = True
        self.node.forget(self)
        sessions, self.sessions = self.sessions, []
        for session in sessions:
            self._lose_session(session, AmqpError("amqp:not-found", f"the route to the broker was lost: {reason}"))
        for table in (self._after_output, self._after_input, self.reply_links):
            table.clear()
        self.control_sender = self.control_receiver = None
        if self.connector is not None:
            self.connector.lost(reason)

    def close_reason(self, error: AmqpError | None) -> str:
        return "closed" if error is None else error.description or error.condition


RouterConnection.handlers = {
    events.OPENED: RouterConnection._opened,
    events.CLOSED: RouterConnection._closed,
    events.BEGUN: RouterConnection._begun,
    events.ENDED: RouterConnection._ended,
    events.ATTACHED: RouterConnection._attached,
    events.DETACHED: RouterConnection._detached,
    events.FLOWED: RouterConnection._flowed,
    events.DELIVERED: RouterConnection._delivered,
    events.ABORTED: RouterConnection._aborted,
    events.DISPOSED: RouterConnection._disposed,
    events.MISSED: RouterConnection.record_dropped,
    events.FAILED: RouterConnection._failed,
    events.AUTHENTICATED: RouterConnection._authenticated,
    events.OVERSIZE: RouterConnection._oversize_begun,
    events.OVERSIZE_ENDED: RouterConnection._oversize_ended,
    events.PARTIAL: RouterConnection._partial,
    events.ARRIVED: RouterConnection._arrived,
    events.SENT: RouterConnection._sent,
    events.SASL_DEFERRED: lambda connection, check: connection.login.defer_check(check),
    events.SASL_DECIDED: lambda connection, verdict: connection.login.complete(verdict),
}
