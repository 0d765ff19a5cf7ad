"""Incoming links of a router, from a client or a neighbouring router.

Messages wait in memory, unsettled, until a receiver takes them. Link credit bounds their number, and is granted only
while the address has a route.

An incoming link has one `Branch` for each address that it sends to. A branch opens an *onward link* to each *neighbour*
(directly connected router) through which it forwards messages. A large message is *streamed*: forwarded while it is
still arriving.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import MANAGEMENT
from jmsish.broker.links.coordinator import allows_rejected
from jmsish.broker.router.authorization import check_to, check_user, checks_user_id, read_field
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.forwarding import DirectForward, ForwardedMessage
from jmsish.codec.conditions import (
    NOT_IMPLEMENTED,
    PRECONDITION_FAILED,
    RESOURCE_LIMIT_EXCEEDED,
    UNAUTHORIZED_ACCESS,
    EngineStateError,
)
from jmsish.codec.message import TO
from jmsish.codec.message.sections import SectionValidator
from jmsish.codec.states import RELEASED, AmqpError, DeliveryState, Rejected
from jmsish.engine.incoming_stream import IncomingStream
lazy from jmsish.broker.router.address import Address
lazy from jmsish.broker.router.interfaces import RouterLinkHost
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import ReceiverLink

WINDOW = 250
"""Maximum number of waiting or unsettled messages per link."""
STREAM_THRESHOLD = 1 << 14
"""Size in bytes from which a message is forwarded while it is still arriving."""
LINGER = 0.2
"""Seconds for which a sender keeps its credit after a connection loss removed the route.

An oversized message closes an edge router's connection to its interior router. If the sender has more such messages, it
can send them with the credit it keeps, and they are released because there is no route. They therefore do not close the
next connection as well.
"""
RETRY_DELAY = 1.0
"""Seconds before retrying a neighbour that rejected a link, unless the route changes earlier."""
IDLE_BRANCHES = 64
"""Number of idle addresses for which an anonymous link keeps its onward links open."""
NO_CREDIT, OPEN, LINGERING = range(3)
"""The credit states of an incoming link.

``NO_CREDIT``: there is no route. ``OPEN``: credit is replenished as messages finish. ``LINGERING``: the route was lost,
and the sender keeps its remaining credit for `LINGER` seconds.
"""


class Branch:
    """The traffic from one incoming link to one address, with its own onward link to each neighbour."""

    __slots__ = ("_suspended", "address", "in_flight", "ingress", "is_ready", "nearest", "onward", "waiting")

    def __init__(self, ingress: Ingress, address: Address) -> None:
        self.ingress = ingress
        self.address = address
        self.waiting: deque[ForwardedMessage] = deque()
        self.is_ready = False
        """Whether the address has scheduled this branch for dispatch."""
        self.in_flight = 0
        self.onward: dict[RouterLinkHost, Egress] = {}
        self.nearest: list[Egress] | None = None
        """Cached links to the nearest neighbours. Cleared when the routes change."""
        self._suspended: dict[RouterLinkHost, DeliveryState] = {}
        """Neighbours that recently rejected or ended the onward link, and are not used until the next retry.

        Each maps to the outcome that the sender gets for a message that has no other route.
        """
        address.branches[self] = None

    @property
    def origin(self) -> RouterLinkHost | None:
        """The neighbour that sends these messages, or None for a client. They are never routed back to it."""
        connection = self.ingress.connection
        return connection if connection.is_neighbour else None

    @property
    def is_reachable(self) -> bool:
        address = self.address
        if not self._suspended:
            return address.is_reachable(self.origin)
        return bool(address.receivers) or any(True for _ in self.routes())

    def routes(self) -> Iterator[tuple[int, RouterLinkHost]]:
        """Yield the hop count and neighbour of each usable route."""
        address = self.address
        for route in address.node.routing_table.routes(address.key, self.origin):
            if route[1] not in self._suspended:
                yield route

    def arrived(self, delivery: Delivery) -> None:
        """Forward or queue a complete message, or the start of a streamed one."""
        address = self.address
        address.deliveries_in += 1
        self.in_flight += 1
        self.ingress.in_flight += 1
        if not self.waiting and delivery.complete:
            egress = address.direct_target(self)
            if egress is not None:
                address.deliveries_out += 1
                egress.forward(self, delivery)
                return
        message = ForwardedMessage(self, delivery)
        if not self.is_reachable:
            message.return_to_sender(next(iter(self._suspended.values()), RELEASED))
            return
        address.queue(self, message)

    def link_to(self, neighbour: RouterLinkHost) -> Egress | None:
        """Return the onward link to a neighbour, opening it on first use, or None if it cannot be opened."""
        egress = self.onward.get(neighbour)
        if egress is None or egress.stopped:
            try:
                egress = neighbour.open_egress(self.address, self.ingress.link)
            except EngineStateError as error:
                self._suspend(neighbour, AmqpError(RESOURCE_LIMIT_EXCEEDED, str(error)))
                return None
            self.onward[neighbour] = egress
            egress.branch = self
        return egress

    def links(self, *, nearest: bool) -> list[Egress]:
        """Return the onward links for all routes, or only for the shortest."""
        known = list(self.routes())
        shortest = min((hops for hops, _ in known), default=0)
        found = [self.link_to(neighbour) for hops, neighbour in known if hops == shortest or not nearest]
        return [egress for egress in found if egress is not None]

    def onward_rejected(self, egress: Egress, error: AmqpError | None) -> None:
        """Stop using a neighbour that rejected the onward link, for `RETRY_DELAY` seconds.

        If there is no other route, the waiting messages are rejected with ``error``, or released if it is None.
        """
        neighbour = egress.connection
        if self.onward.get(neighbour) is egress:
            del self.onward[neighbour]
        self._suspend(neighbour, error)

    def onward_detached(self, egress: Egress) -> None:
        """Forget an onward link that the neighbour detached after use. The next message opens a new one."""
        if self.onward.get(egress.connection) is egress:
            del self.onward[egress.connection]
        self.nearest = None
        if self.waiting:
            self.address.wake_for(self)

    def _suspend(self, neighbour: RouterLinkHost, error: AmqpError | None) -> None:
        node = self.address.node
        self.nearest = None
        if neighbour in self._suspended:
            return
        state = self._suspended[neighbour] = RELEASED if error is None else Rejected(error)
        node.log_rejected_link(neighbour, self.address.name, error)
        node.call_at(node.now() + RETRY_DELAY, self)
        self._reevaluate(state, connection_lost=error is None)

    def on_timer(self, now: float) -> None:
        """Retry the neighbours that rejected a link."""
        if self._suspended:
            self._suspended.clear()
            self._reevaluate(RELEASED, connection_lost=False)

    def nearest_links(self) -> list[Egress]:
        """Return the onward links for the shortest routes."""
        routes = self.nearest
        if routes is not None:
            for egress in routes:
                if egress.stopped:
                    break
            else:
                return routes
        routes = self.links(nearest=True)
        self.nearest = routes
        return routes

    def routes_changed(self, *, connection_lost: bool) -> None:
        """Apply a route change, releasing waiting messages that no longer have a route."""
        self._suspended.clear()
        routes = {neighbour for _, neighbour in self.routes()}
        self._reevaluate(RELEASED, connection_lost=connection_lost)
        for neighbour, egress in list(self.onward.items()):
            if neighbour not in routes:
                egress.withdraw()

    def _reevaluate(self, state: DeliveryState, *, connection_lost: bool) -> None:
        self.nearest = None
        if not self.is_reachable:
            self.return_waiting(state)
        elif self.waiting:
            self.address.wake_for(self)
        self.ingress.routes_changed(connection_lost=connection_lost)

    def return_waiting(self, state: DeliveryState) -> None:
        """Settle all waiting messages with ``state``."""
        waiting, self.waiting = self.waiting, deque()
        for message in waiting:
            message.return_to_sender(state)

    def relay_state(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        """Relay a delivery state to the sender."""
        ingress = self.ingress
        if not ingress.ended:
            delivery.link.session.disposition(delivery, state, settled)
            ingress.connection.schedule_output()

    def section_validator(self) -> SectionValidator | None:
        return self.ingress.section_validator()

    def reject_malformed(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a malformed streamed message and close the link, as for an oversized message."""
        self.ingress.refuse_oversize(delivery, error)
        self.ingress.connection.schedule_output()

    def data_consumed(self) -> None:
        self.ingress.connection.schedule_output()

    def finished(self, message: ForwardedMessage) -> None:
        if not message.copies and message in self.waiting:
            self.waiting.remove(message)
        self.direct_finished()

    def direct_finished(self) -> None:
        self.in_flight -= 1
        ingress = self.ingress
        ingress.finished()
        if ingress.ended and not self.in_flight:
            self.close()

    def sender_lost(self) -> None:
        """Drop the waiting messages of a sender that is gone, except complete pre-settled ones."""
        for message in list(self.waiting):
            if not message.settled or not message.delivery.complete:
                message.abort()
        if not self.in_flight:
            self.close()

    def close(self) -> None:
        """Close the onward links. No message may be in flight."""
        self.address.remove_branch(self)
        if self._suspended:
            self.address.node.cancel_timers(self)
        self.nearest = None
        onward, self.onward = self.onward, {}
        for egress in onward.values():
            egress.close()
        self.ingress.closed(self)


class IncomingEndpoint:
    """Base class of the links on which a router receives messages: `Ingress` and, for link routes, `RelayIn`."""

    __slots__ = ("_checks_user_id", "connection", "ended", "link", "partial")

    def __init__(self, connection: RouterLinkHost, link: ReceiverLink) -> None:
        self.connection = connection
        self.link = link
        self.ended = False
        self.partial: ForwardedMessage | None = None
        """The streamed message that is arriving."""
        self._checks_user_id = checks_user_id(connection)

    def delivered(self, delivery: Delivery) -> None:
        raise NotImplementedError

    def stream_started(self, delivery: Delivery) -> None:
        """Handle the start of a streamed message."""
        self.delivered(delivery)
        context = delivery.context
        self.partial = context if isinstance(context, ForwardedMessage) and not context.finished else None

    def section_validator(self) -> SectionValidator | None:
        """Return a validator for the sections of a streamed message, or None if the user-id is not checked."""
        return SectionValidator() if self._checks_user_id else None

    def data_arrived(self, delivery: Delivery) -> None:
        """Forward newly received data of a streamed message."""
        message = delivery.context
        if delivery.complete:
            self.partial = None
        if isinstance(message, ForwardedMessage) and not message.finished:
            message.pump()

    def settled(self, delivery: Delivery) -> None:
        """Relay the sender's settlement."""
        message = delivery.context
        if isinstance(message, DirectForward) or (isinstance(message, ForwardedMessage) and not message.finished):
            message.settle()

    def aborted(self, delivery: Delivery) -> None:
        """Abort the outgoing deliveries of a message that the sender aborted."""
        self.partial = None
        message = delivery.context
        if isinstance(message, ForwardedMessage) and not message.finished:
            message.abort()

    def _abort_partial(self) -> None:
        partial, self.partial = self.partial, None
        if partial is not None and not partial.finished:
            partial.abort()


class Ingress(IncomingEndpoint):
    """An incoming link. If it has no address (anonymous relay), each message is routed by its ``to`` field."""

    __slots__ = ("_branches", "_credit", "_fixed_branch", "_unchecked_branch", "_window", "in_flight")

    def __init__(self, connection: RouterLinkHost, link: ReceiverLink, address: Address | None) -> None:
        super().__init__(connection, link)
        self.in_flight = 0
        self._credit = NO_CREDIT
        self._window = 2 * WINDOW if connection.is_neighbour else WINDOW
        """The most messages that may be in flight or covered by credit on this link.

        A neighbour's link carries the messages of one client link, so it has at most `WINDOW` in flight. With twice
        that, it never waits for credit.
        """
        self._fixed_branch = None if address is None else Branch(self, address)
        """The only branch of a link that has an address."""
        self._unchecked_branch = None if self._checks_user_id else self._fixed_branch
        """``_fixed_branch`` if messages need no user-id check, otherwise None. It lets `delivered` skip `_route`."""
        self._branches: dict[str, Branch] = (
            {} if self._fixed_branch is None else {self._fixed_branch.address.name: self._fixed_branch}
        )

    @property
    def is_anonymous(self) -> bool:
        return self._fixed_branch is None

    def closed(self, branch: Branch) -> None:
        """Drop the references to a closed branch once the link has ended."""
        if self.ended:
            self._branches.pop(branch.address.name, None)
            self._fixed_branch = self._unchecked_branch = None

    # --- credit

    def routes_changed(self, *, connection_lost: bool = False) -> None:
        """Grant credit while there is a route, and withdraw it otherwise (after `LINGER` if a connection was lost)."""
        if self.ended:
            return
        if self.is_anonymous or any(branch.is_reachable for branch in self._branches.values()):
            if self._credit != OPEN:
                self._credit = OPEN
                self._grant()
        elif connection_lost and self._credit == OPEN:
            self._credit = LINGERING
            node = self.connection.node
            node.call_at(node.now() + LINGER, self)
        elif self._credit == OPEN:
            self._withdraw()

    def on_timer(self, now: float) -> None:
        """Withdraw the credit that was kept for `LINGER` seconds after the route was lost."""
        if self._credit == LINGERING and not self.ended:
            self._withdraw()

    def _withdraw(self) -> None:
        self._credit = NO_CREDIT
        self.link.flow(0)
        self.connection.schedule_output()

    def finished(self) -> None:
        """Count one message as no longer in flight, and replenish the credit if it is spent or half a window short."""
        self.in_flight -= 1
        self._replenish()

    def _replenish(self) -> None:
        credit = self.link.credit
        unused = self._window - self.in_flight - credit
        # A receiver that acknowledges in large batches finishes no message until the sender has sent more.
        threshold = self._window // 2 if credit > 0 else 1
        if unused >= threshold and self._credit == OPEN and not self.ended:
            self._grant()

    def restore_credit(self) -> None:
        """Let the sender regain the credit for a message that was not forwarded, and so never counted in flight."""
        self.in_flight += 1
        self.finished()

    def _grant(self) -> None:
        self.link.flow(max(self._window - self.in_flight, 0))
        self.connection.schedule_output()

    # --- messages

    def delivered(self, delivery: Delivery) -> None:
        """Route a complete message, or the start of a streamed one."""
        if self.link.credit <= 0:
            # The credit already reflects the whole batch of input, whose later messages are not yet in flight.
            self.connection.after_input(self._replenish)
        branch = self._unchecked_branch
        if branch is not None and delivery.remote_state is None and not self.ended:
            branch.arrived(delivery)
        else:
            self._route(delivery)

    def _route(self, delivery: Delivery) -> None:
        if self.ended:
            return
        try:
            if delivery.remote_state is not None:
                raise Rejection(NOT_IMPLEMENTED, "transactions require a link route, and this address has none")
            if self._checks_user_id:
                check_user(self.connection, delivery)
            branch = self._fixed_branch or self._branch_of(delivery)
        except Rejection as rejection:
            self._refuse(delivery, rejection.error)
            return
        if branch is not None:
            branch.arrived(delivery)

    def _branch_of(self, delivery: Delivery) -> Branch | None:
        """Return the branch for the message's ``to`` address. A management request is executed and yields None."""
        to = read_field(delivery, TO, "to")
        if not isinstance(to, str) or not to:
            raise Rejection(PRECONDITION_FAILED, "a message on an anonymous link requires an address in `to`")
        connection = self.connection
        if to == MANAGEMENT and not connection.is_neighbour:
            self._handle_request(delivery)
            return None
        if to not in self._branches:
            check_to(connection, to, delivery.tag)
        return self.branch_to(to)

    def _handle_request(self, delivery: Delivery) -> None:
        """Authorize and execute a management request sent on an anonymous link."""
        permissions = self.connection.permissions
        if not permissions.may_use_management(permissions.targets):
            raise Rejection(UNAUTHORIZED_ACCESS, f"not permitted to send to {MANAGEMENT!r}")
        if not delivery.complete:
            text = f"a request larger than {STREAM_THRESHOLD} bytes requires a link to {MANAGEMENT!r}"
            raise Rejection(NOT_IMPLEMENTED, text)
        self.connection.handle_request(self, delivery)

    def branch_to(self, to: str) -> Branch:
        """Return the branch of an anonymous link for an address, creating it if necessary."""
        known = self._branches.get(to)
        if known is not None:
            return known
        idle = [branch for branch in self._branches.values() if not branch.in_flight]
        for branch in idle[: max(len(idle) - IDLE_BRANCHES, 0)]:
            del self._branches[branch.address.name]
            branch.close()
        branch = self._branches[to] = Branch(self, self.connection.node.address(to))
        return branch

    def _refuse(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a message and discard its remainder. Close the link if the sender cannot receive the outcome."""
        if not delivery.complete:
            discard_stream(delivery)
        link = self.link
        if delivery.remote_settled or not allows_rejected(link.remote_source):
            link.detach(closed=True, error=error)
            self.lost()
        else:
            link.session.disposition(delivery, Rejected(error), True)
        self.connection.schedule_output()
        self.restore_credit()

    def aborted(self, delivery: Delivery) -> None:
        if not isinstance(delivery.context, ForwardedMessage):
            self.restore_credit()
        super().aborted(delivery)

    # --- cleanup

    def refuse_oversize(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject an oversized or malformed message, abort its outgoing deliveries and close the link."""
        self.aborted(delivery)
        if not (delivery.remote_settled or delivery.settled):  # a receiver's rejection may already have settled it
            delivery.link.session.disposition(delivery, Rejected(error), True)
        self.link.detach(closed=True, error=error)
        self.lost()

    def force_detach(self, error: AmqpError) -> None:
        """Release the waiting messages and detach with an error."""
        for branch in self._branches.values():
            branch.return_waiting(RELEASED)
        self.link.detach(error=error)
        self.lost()
        self.connection.schedule_output()

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.link.detach(closed=closed)
        self.lost()

    def lost(self) -> None:
        """Clean up after the link or its session ended."""
        if self.ended:
            return
        self.ended = True
        self.connection.node.cancel_timers(self)
        self._abort_partial()
        for branch in list(self._branches.values()):
            branch.sender_lost()


def discard_stream(delivery: Delivery) -> None:
    """Discard the received and the remaining data of a streamed message."""
    delivery.parts = None
    if delivery.stream is None:
        delivery.stream = IncomingStream(delivery, ())
    delivery.stream.drop()
