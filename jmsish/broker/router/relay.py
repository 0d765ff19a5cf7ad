"""Links that go through a router as they are, one here for each there (R10).

Theory of operation.  A session of the peer that uses link routes has one session on the way to its broker, and each
link in it one link there, so order, windows and transactions are what they would be without the router. Nothing is
decided here: attach, flow, transfers, dispositions and detach pass with all their fields, in the order in which they
came, and an attach or a detach is answered when the other side has answered. Credit is relayed as a number of messages
that may still come, drain and echo until the far end has answered them.

What ends on one side ends on the other: a link by its detach; a session, and so all that a broker holds for it, by its
end, without a word about single deliveries, because only the broker knows what a loss means there.

The two ends of a link that goes through a router: that on which messages come, and that on which they leave.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from jmsish.broker.common.errors import Refusal
from jmsish.broker.links.coordinator import allows_rejected
from jmsish.broker.links.size_limit import DESCRIPTION, LINK
from jmsish.broker.router.authorization import asks_for_user, check_user, walk_of
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.forwarding import Crossing, Passage
from jmsish.broker.router.ingress import STREAM_FROM, drop
from jmsish.codec.conditions import CONNECTION_FORCED, EngineStateError, PeerLimitError
from jmsish.codec.transactions import AmqpError, Coordinator, DeliveryState, Rejected, TransactionalState
from jmsish.engine.native.endpoint import LOCAL_OPEN
from jmsish.engine.native.transfers import flush_dispositions
from jmsish.types import Symbol

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from jmsish.broker.router.connection import RouterConnection
    from jmsish.broker.router.linkroutes import LinkRoutes
    from jmsish.codec.message.sections import SectionWalk
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.link import Link
    from jmsish.engine.native.session import EngineSession


class RelayIn:
    """The side of a link on which messages come."""

    __slots__ = (
        "_asks", "_out", "connection", "link", "over", "owes_drain", "owes_echo", "partial", "relay", "waiting",
    )  # fmt: skip

    def __init__(self, connection: RouterConnection, link: Link, relay: RelayLink) -> None:
        self.connection = connection
        self.link = link
        self.relay = relay
        self._out: RelayOut | None = None
        self.over = False
        self.owes_echo = False
        self.owes_drain = False
        self.partial: Passage | None = None
        self.waiting: deque[Passage] = deque()
        link.stream_from = STREAM_FROM
        self._asks = asks_for_user(connection) and not relay.is_control

    @property
    def out(self) -> RelayOut | None:
        """The side on which they leave; None until that is there."""
        if self._out is None:
            other = self.relay.other(self.link)
            end = None if other is None else other.context
            self._out = end if isinstance(end, RelayOut) else None
        return self._out

    @property
    def is_near(self) -> bool:
        """Whether it is the side of who made the link."""
        return self.link is self.relay.near

    def attached(self) -> None:
        self.relay.attached()

    # --- flow

    def flowed(self) -> None:
        """The sender has said what it has: an echo that was asked for is answered, a drain is over."""
        out = self.out
        if out is None or self.over or not out.link.attached:
            return
        if out.link.drain and self.link.credit <= 0:
            self.owes_drain = True
        if self.link.echo_asked:
            self.link.echo_asked = False
            out.owes_echo = True
            out.link.session.write_link_flow(out.link, echo=True)
            out.connection.touched()
        self._answer()

    def _answer(self) -> None:
        """Say what is owed, behind what came before it."""
        out = self.out
        if out is None or self.waiting:
            return
        if self.owes_drain:
            self.owes_drain = False
            out.link.drained()
        elif self.owes_echo:
            out.link.session.write_link_flow(out.link, echo=False)
        self.owes_echo = False
        out.connection.touched()

    def grant(self, out: RelayOut) -> None:
        """The receiver has granted credit: so do we."""
        link, wanted = self.link, out.link
        if self.over or not link.attached:
            return
        if wanted.echo_asked:
            wanted.echo_asked = False
            self.owes_echo = True
        link.flow(
            max(wanted.credit - len(self.waiting), 0),
            drain=wanted.drain,
            echo=self.owes_echo,
            properties=wanted.flow_properties,
        )
        self.connection.touched()

    # --- messages

    def delivered(self, delivery: Delivery) -> None:
        """A message has come whole, or a large one is coming; one that waits for nothing leaves at once."""
        if self.over:
            return
        if self._asks:
            try:
                check_user(self.connection, delivery)
            except Refusal as refusal:
                self._refuse(delivery, refusal.error)
                return
        out = self._out or self.out
        if (
            out is not None
            and delivery.complete
            and not (self.waiting or self.relay.is_control)
            and out.link.local_open
            and out.can_take
        ):
            out.cross(self, delivery)
            if (self.owes_drain or self.owes_echo) and self.link.credit <= 0:
                self._answer()
            return
        self.waiting.append(Passage(self, delivery))
        self.relay.wake()

    def _refuse(self, delivery: Delivery, error: AmqpError) -> None:
        """A message that its broker is not to see, as its broker would refuse it.

        One sent settled is not missed by the transaction it was part of, unless that can never commit.
        """
        if not delivery.complete:
            drop(delivery)
        link, state = self.link, delivery.remote_state
        outcome = Rejected(error)
        said = TransactionalState(state.txn_id, outcome) if isinstance(state, TransactionalState) else outcome
        if delivery.remote_settled or not allows_rejected(link.remote_source):
            if said is outcome:
                left = self.left_behind(ended_here=True)
                self._end(error)
                self.miss(left)
            else:
                self.connection.close(error)
        else:
            link.session.disposition(delivery, said, True)
            out = self.out
            if out is not None:
                self.grant(out)  # its credit has not been used there
        self.connection.touched()

    def began(self, delivery: Delivery) -> None:
        """A large message is coming."""
        self.delivered(delivery)
        context = delivery.context
        self.partial = context if isinstance(context, Passage) and not context.finished else None

    def wake(self) -> None:
        """Let go on what can."""
        out = self.out
        if out is not None and not out.link.attached:
            return
        while self.waiting and out is not None and out.can_take:
            if self.relay.is_control:
                # What was done before a discharge leaves before it, in whatever session: posts as well as outcomes.
                if self.relay.session.way.is_busy:
                    out.connection.hold(self.relay.wake)
                    return
                flush_dispositions(out.connection.engine)
            self.waiting.popleft().start((out,))
            out.connection.touched()
        if not self.waiting and (self.owes_drain or self.owes_echo) and self.link.credit <= 0:
            self._answer()

    def more_came(self, delivery: Delivery) -> None:
        """More of a large one, or its end."""
        passage = delivery.context
        if delivery.complete:
            self.partial = None
        if isinstance(passage, Passage) and not passage.finished:
            passage.move()

    def aborted(self, delivery: Delivery) -> None:
        """The sender gave a message up."""
        self.partial = None
        passage = delivery.context
        if isinstance(passage, Passage) and not passage.finished:
            passage.abort()

    def settled(self, delivery: Delivery) -> None:
        """The sender has settled one, having heard the outcome."""
        passage = delivery.context
        if isinstance(passage, Crossing) or (isinstance(passage, Passage) and not passage.finished):
            passage.settle()

    def walk(self) -> SectionWalk | None:
        """What looks at the sections of a large one as they come."""
        return walk_of(self.connection) if self._asks else None

    def disordered(self, delivery: Delivery, error: AmqpError) -> None:
        """They are not what the standard says: rejected in its middle, and the link ends."""
        self._stop(delivery, error, error)

    def refuse_oversize(self, delivery: Delivery, error: AmqpError) -> None:
        """A message is larger than allowed here, whatever its broker would allow, or none."""
        closes = self.connection.grant.on_oversize != LINK
        self._stop(delivery, error, None if closes else AmqpError(CONNECTION_FORCED, DESCRIPTION))

    def _stop(self, delivery: Delivery, error: AmqpError, last: AmqpError | None) -> None:
        """A message goes no further and its link ends; where a transaction must not be committed then, say ``last``.

        None: the connection is closed in any case.
        """
        if isinstance(delivery.context, Passage):
            self.aborted(delivery)
        else:
            drop(delivery)
        session, state, outcome = self.link.session, delivery.remote_state, Rejected(error)
        in_transaction = isinstance(state, TransactionalState) and not delivery.aborted
        unheard = delivery.remote_settled or not allows_rejected(self.link.remote_source)
        if not (unheard or delivery.settled):  # its copy may have been refused before
            said = TransactionalState(state.txn_id, outcome) if isinstance(state, TransactionalState) else outcome
            session.disposition(delivery, said, True)
        left = [each for each in self.left_behind(ended_here=True) if each is not delivery]
        self._end(error)
        if last is not None:
            if in_transaction and unheard:
                self.connection.give_up(session, last)
            self.miss(left)

    def _end(self, error: AmqpError) -> None:
        """Here the link ends for what its sender did, and so it does on the other side."""
        self.link.detach(closed=True, error=error)
        other = self.relay.other(self.link)
        if other is not None:
            other.detach(closed=True)
        self.silence()

    # --- as a passage sees it

    def tell(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        """What the sender is to hear of a delivery."""
        relay, connection = self.relay, self.connection
        if relay.session.over:
            return
        if relay.is_control:
            flush_dispositions(connection.engine)  # T48: the outcomes of the posts come first
        delivery.link.session.disposition(delivery, state, settled)
        connection.node.touch(connection)

    def took(self) -> None:
        """Some of a large one was taken."""
        self.connection.touched()

    def finished(self, passage: Passage) -> None:
        """Nothing more will be said of a message."""
        if passage in self.waiting:
            self.waiting.remove(passage)

    def crossed(self) -> None:
        """The same of one that has crossed at once: nothing is counted here."""

    # --- the end

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        left = self.left_behind(ended_here=False)
        self._abort_partial()
        self.relay.detached(self.link, closed, error)
        self.miss(left)

    def left_behind(self, *, ended_here: bool) -> list[Delivery]:
        """What will not leave if the link ends now.  What its own sender has not finished it takes back by that."""
        if not self.is_near or self.over:
            return []
        unfinished = self.link.current
        left = [passage.delivery for passage in self.waiting if passage.delivery is not unfinished]
        if ended_here and unfinished is not None and not unfinished.oversize:
            left.append(unfinished)
        return left

    def miss(self, deliveries: list[Delivery]) -> None:
        """The link has ended, and these had not left: a transaction cannot be whole without them."""
        for delivery in deliveries:
            self.connection.missed(self.link.session, f"the link {self.link.name!r}", delivery.remote_state)

    def silence(self) -> None:
        """Nothing more comes through here."""
        self.over = True
        self._abort_partial()
        waiting, self.waiting = self.waiting, deque()
        for passage in waiting:
            passage.forget()

    def _abort_partial(self) -> None:
        partial, self.partial = self.partial, None
        if partial is not None and not partial.finished:
            partial.abort()

    def lost(self) -> None:
        """The session is gone; its relay sees to the other side."""


class RelayOut(Egress):
    """The side of a link on which messages leave."""

    __slots__ = ("owes_echo", "relay")

    def __init__(self, connection: RouterConnection, link: Link, relay: RelayLink) -> None:
        super().__init__(connection, link, relay, is_local=False)
        self.relay = relay
        self.owes_echo = False

    def attached(self) -> None:
        self.relay.attached()

    @property
    def has_said(self) -> bool:
        """Whether the receiver has granted credit before the link was attached, or wants to know something.

        One that has not may want none: who asks for a subscription by the name of its link is refused for a flow.
        """
        link = self.link
        return link.credit > 0 or link.drain or link.echo_asked

    def flowed(self) -> None:
        """The receiver has granted credit, or wants to know something."""
        self.owes_echo = False
        source = self.relay.incoming
        if source is not None and not self.gone:
            source.wake()
            source.grant(self)

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.relay.detached(self.link, closed, error)

    def silence(self) -> None:
        """Nothing more leaves here; what has left in part is taken back."""
        if self.amid is not None:
            self.amid.passage.abort()
        self.gone = True
        self.queue.clear()

    def lost(self) -> None:
        """The session is gone; its relay sees to the other side."""


RelayEnd = RelayIn | RelayOut


ROUTE: Final = Symbol("jmsish-route")
"""The property of an attach between routers that says which way a link goes: home of the route, origin, name."""


class Way:
    """How links of one peer get to one broker: the connection they take from here, once it is open."""

    __slots__ = ("connection", "container", "home", "origin", "routes", "sessions", "whence")

    def __init__(self, routes: LinkRoutes, whence: RouterConnection, home: str, origin: str, container: str) -> None:
        self.routes = routes
        self.whence = whence
        """The client or the neighbour from which it comes."""
        self.home = home
        """The router and the connector at the end of it."""
        self.origin = origin
        """The connection at the beginning of it."""
        self.container = container
        """The container-id of who is at the beginning: the broker at the end is to know it."""
        self.connection: RouterConnection | None = None
        self.sessions: list[RelaySession] = []

    @property
    def is_hop(self) -> bool:
        """Whether it goes on over another router."""
        return self.connection is not None and self.connection.is_neighbour

    @property
    def is_busy(self) -> bool:
        """Whether something of it has not left yet that came before what comes now."""
        return any(session.is_busy for session in self.sessions)

    def opened(self, connection: RouterConnection) -> None:
        """The connection is open."""
        self.connection = connection
        for session in self.sessions[:]:
            session.open()

    def failed(self, error: AmqpError) -> None:
        """It could not be had, or is gone."""
        self.routes.forget(self)
        for session in self.sessions[:]:
            session.refuse(error)

    def leave(self, session: RelaySession) -> None:
        """A session has ended; the last one ends the way."""
        if session in self.sessions:
            self.sessions.remove(session)
        if not self.sessions:
            self.routes.forget(self)


class RelaySession:
    """A session of a peer, and the one it continues in."""

    __slots__ = ("far", "links", "near", "over", "way")

    def __init__(self, near: EngineSession, way: Way) -> None:
        self.near = near
        self.way = way
        self.far: EngineSession | None = None
        self.links: list[RelayLink] = []
        self.over = False
        way.sessions.append(self)
        self.open()

    def open(self) -> None:
        """The way is there: begin the session on it, and attach what waits."""
        connection = self.way.connection
        if self.over or connection is None:
            return
        try:
            self.far = connection.begin_session(self)
        except EngineStateError as error:
            self.refuse(AmqpError("amqp:resource-limit-exceeded", str(error)))
            return
        for link in self.links[:]:
            link.reach_out()

    @property
    def is_busy(self) -> bool:
        """Whether messages for the broker, other than those to its coordinator, have come and not left."""
        if self.far is not None and self.far.backlog:
            return True
        return any(
            end.amid is not None or bool(link.incoming and link.incoming.waiting)
            for link in self.links
            if not link.is_control
            for end in link.ends.values()
            if isinstance(end, RelayOut) and end.link is link.far
        )

    def refuse(self, error: AmqpError) -> None:
        """There is no way after all."""
        self.over = True
        self._give_up(error)

    def add(self, link: RelayLink) -> None:
        """One more link."""
        self.links.append(link)
        if self.far is not None:
            link.reach_out()

    def near_lost(self) -> None:
        """The peer has ended its session, or is gone: so is what continued it."""
        if self.over:
            return
        self.over = True
        for link in self.links:
            link.silence()
        self.links.clear()
        if self.far is not None and self.way.connection is not None:
            self.way.connection.end_session(self.far)
        self.way.leave(self)

    def far_lost(self, error: AmqpError) -> None:
        """What continued it has ended: its links are detached, and say why."""
        if self.over:
            return
        self.over = True
        self._give_up(error)

    def _give_up(self, error: AmqpError) -> None:
        for link in self.links[:]:
            link.gone(error)
        self.links.clear()
        self.way.leave(self)


class RelayLink:
    """A link that goes through: ``near`` is the peer's, ``far`` its continuation."""

    __slots__ = ("_is_awake", "far", "is_control", "name", "near", "over", "session")

    def __init__(self, session: RelaySession, near: Link, name: str, connection: RouterConnection) -> None:
        self.session = session
        self.near = near
        self.name = name
        self.far: Link | None = None
        self.over = False
        self.is_control = isinstance(near.remote_target, Coordinator)
        self._is_awake = False
        near.relays_echo = True
        self._end(connection, near)

    def _end(self, connection: RouterConnection, link: Link) -> RelayEnd:
        end = RelayOut(connection, link, self) if link.is_sender else RelayIn(connection, link, self)
        link.context = end
        return end

    @property
    def ends(self) -> dict[Link, RelayEnd]:
        """Its two ends, or the one that is there: each is its link's, and goes with it."""
        links = (self.near,) if self.far is None else (self.near, self.far)
        return {link: link.context for link in links if link.context is not None}

    def other(self, link: Link) -> Link | None:
        """The other side of it."""
        return self.far if link is self.near else self.near

    @property
    def incoming(self) -> RelayIn | None:
        """The side on which messages come."""
        link = self.far if self.near.is_sender else self.near
        end = None if link is None else link.context
        return end if isinstance(end, RelayIn) else None

    def wake(self) -> None:
        """Something may be able to move."""
        source = self.incoming
        if source is not None and not self._is_awake:
            self._is_awake = True
            source.wake()
            self._is_awake = False

    @property
    def is_served(self) -> bool:
        """Drains are the broker's."""
        return True

    def remove_receiver(self, egress: Egress) -> None:
        """Nothing is known here of who receives."""

    def reach_out(self) -> None:
        """Attach the continuation, with all that the peer's attach says."""
        session, near, way = self.session.far, self.near, self.session.way
        connection = way.connection
        assert session is not None and connection is not None
        properties: dict[Any, Any] | Mapping[Any, Any] | None = near.remote_properties
        name = self.name
        if way.is_hop:
            properties = {**(properties or {}), ROUTE: [way.home, way.origin, self.name, way.container]}
            name = f"{way.origin}:{self.name}"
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
            self.gone(AmqpError(limit.condition, limit.description))
            return
        except EngineStateError as error:
            self.gone(AmqpError("amqp:resource-limit-exceeded", str(error)))
            return
        far.relays_echo = True
        far.stream_from = 0 if far.is_sender else STREAM_FROM
        session.context.append(self._end(connection, far))
        connection.touched()

    # --- what one side does

    def attached(self) -> None:
        """The far end has answered the attach."""
        near, far = self.near, self.far
        if far is None or self.over or not near.allows(LOCAL_OPEN):
            return
        if (far.remote_target if far.is_sender else far.remote_source) is None and not self._is_lookup:
            return  # a refusal: its detach, and why, is behind it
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
            if isinstance(end, RelayIn) or end.has_said:
                end.flowed()
        _touch(near)

    @property
    def _is_lookup(self) -> bool:
        return self.near.is_sender and self.near.remote_source is None

    def detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        """One side has detached: so does the other; who detached first is answered when the other has."""
        other = self.other(link)
        if link.local_closed or other is None or self.over:
            self._part(link, closed, error)
            return
        if other.local_closed:
            link.detach(closed=closed)
            return
        if link is self.far and self.near.allows(LOCAL_OPEN):
            self.near.refuse(
                error or AmqpError("amqp:internal-error", "the broker detached the link without saying why")
            )
            link.detach(closed=closed)
        else:
            other.detach(closed=closed, error=error)
            if isinstance(other.context, RelayIn):
                other.context.miss(other.context.left_behind(ended_here=True))
        _touch(other)

    def _part(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        """Both sides of one link are detached, so the other side, which waits for that, is answered."""
        other = self.other(link)
        self.over = True
        if not link.local_closed:
            link.detach(closed=closed)
        if other is not None and not other.local_closed:
            other.detach(closed=closed, error=error)
            _touch(other)
        if self in self.session.links:
            self.session.links.remove(self)

    def gone(self, error: AmqpError) -> None:
        """The far side is gone."""
        if self.over:
            return
        end = self.near.context
        left = end.left_behind(ended_here=True) if isinstance(end, RelayIn) else []
        self.silence()
        if self.near.allows(LOCAL_OPEN):
            self.near.refuse(error)
        else:
            self.near.detach(closed=True, error=error)
        if left:
            end.miss(left)
        _touch(self.near)

    def silence(self) -> None:
        """Nothing passes any more; what has left in part is taken back."""
        self.over = True
        for end in self.ends.values():
            end.silence()


def _touch(link: Link) -> None:
    """There is something to be said on it, if it is still there."""
    if link.context is not None:
        link.context.connection.touched()
