"""One connection of the broker: what its engine reports, done to queues and transactions.

Theory of operation.  :meth:`ServerConnection.receive` feeds the engine and works off its events in the order of the
frames. Nothing is dispatched meanwhile: queues are only marked, and the broker serves each marked queue once when all
input of all connections is in (:meth:`~jmsish.broker.server.broker.Broker.step`).

The context of a link is the object that answers for it: an :class:`~jmsish.broker.links.outgoing.OutgoingLink`, an
:class:`~jmsish.broker.links.incoming.IncomingLink` or a :class:`~jmsish.broker.links.coordinator.ControlLink`; of a
session, the
list of these.

The opening of a connection: who may be there, and what the broker says of itself.

The rest of a connection's input, where a disposition names so many messages that it is worked off in portions.
"""

from __future__ import annotations

import logging
import platform
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from jmsish.broker.common.names import MANAGEMENT
from jmsish.broker.common.scheduler import GivingBack, Halt
from jmsish.broker.links.attach import Pending, Terminal, answer
from jmsish.broker.links.authorization import intake_of
from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink, comes_back, disposed
from jmsish.broker.links.transactions import ROLLBACK, Transaction
from jmsish.broker.management.leases import Leases
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.subscriptions import Lookup
from jmsish.broker.nodes.temporary import Temporaries
from jmsish.broker.queues.dispatch import ask
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.router.roles import ID_PROPERTY
from jmsish.broker.server.base_connection import Guest
from jmsish.codec.frames import MIN_MAX_FRAME_SIZE
from jmsish.codec.transactions import AmqpError, TransactionalState
from jmsish.engine import events
from jmsish.engine.native.dispositions import go_on, take_rest
from jmsish.engine.native.link import limit_messages
from jmsish.engine.native.transfers import SHARED_WINDOWS, agree
from jmsish.types import Symbol, UInt

if TYPE_CHECKING:
    from jmsish.broker.management.node import ManagementNode
    from jmsish.broker.security.permissions import Grant
    from jmsish.broker.server.broker import Broker
    from jmsish.codec.performatives import Open
    from jmsish.engine.native.connection import Engine
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.link import Link
    from jmsish.engine.native.session import EngineSession


AT_ONCE: Final = 1000
"""Messages of one disposition that are worked off in one piece, in one to four milliseconds: whoever settles what it
has prefetched is answered as ever."""

_log = logging.getLogger("jmsish.broker")


class ReadingOn:
    """A job: a disposition of a connection is worked off to its end, and then what came behind it."""

    __slots__ = ("_connection", "_halt", "is_cut_off")

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._halt = Halt()
        self.is_cut_off = False
        """The peer is gone, which is heard behind all that it has said."""

    def halt(self, deliveries: list[Delivery]) -> None:
        """These come back, and others of the same disposition are to follow."""
        for link in {delivery.link for delivery in deliveries}:
            if isinstance(link.context, OutgoingLink):
                self._halt.add(link.context.queue)

    def go_on(self, most: int) -> int:
        connection = self._connection
        rest = connection.engine.rest
        if rest is None:
            self._end()
            return 0
        worth = min(len(rest), connection.engine.limits.most_disposed)
        try:
            go_on(connection.engine)
            connection.work()
            if not rest:
                self._halt.lift()  # before what is behind it, which may be another one
        except BaseException:
            _log.exception("a fault inside the broker ends the connection %s", connection)
            connection.engine.rest = None
            connection.close(AmqpError("amqp:internal-error", "the broker met a fault of its own"))
            self._end()
            raise
        return max(worth, 1)

    def _end(self) -> None:
        self._halt.lift()
        self._connection.reading_on = None
        self._connection.end_waiting()
        if self.is_cut_off:
            self._connection.receive_eof()


SOLE_CONNECTION: Final = "sole-connection-for-container"
CAPABILITIES: Final = (SOLE_CONNECTION, "ANONYMOUS-RELAY", "DELAYED_DELIVERY", "SHARED-SUBS")
REFUSED_PROPERTY: Final = Symbol("amqp:connection-establishment-failed")
POLICY_PROPERTY: Final = Symbol("sole-connection-enforcement-policy")
REFUSE_NEW: Final = 0
CLOSE_EXISTING: Final = 1


def describe(version: str) -> dict[Symbol, str]:
    """The properties of the broker's open (M33)."""
    return {
        Symbol("product"): "jmsish",
        Symbol("version"): version,
        Symbol("platform"): f"Python {platform.python_version()}",
    }


def admit(connection: ServerConnection) -> None:
    """Answer the peer's open: policy has the first word, then those that want to be alone with their container-id."""
    engine, broker = connection.engine, connection.broker
    if engine.mute:
        return
    remote = engine.remote
    assert remote is not None
    connection.container_id = remote.container_id
    error = broker.admission.enter(connection, remote.hostname) or _alone(connection, remote)
    if error is not None:
        engine.properties = {**(engine.properties or {}), REFUSED_PROPERTY: True}
        engine.open()
        connection.close(error)
        return
    if ID_PROPERTY in (remote.properties or {}):
        engine.properties = {**(engine.properties or {}), SHARED_WINDOWS: True}
        agree(engine)
    broker.opened(connection)
    open_granted(connection.engine, connection.grant)


def _alone(connection: ServerConnection, remote: Open) -> AmqpError | None:
    """Of two connections of a container that wants one only, one has to go (M36): why it is this, or None."""
    engine = connection.engine
    if SOLE_CONNECTION in remote.desired_capabilities:
        asked = (remote.properties or {}).get(POLICY_PROPERTY)
        connection.sole = CLOSE_EXISTING if asked == CLOSE_EXISTING else REFUSE_NEW
        if asked is not None:
            engine.properties = {**(engine.properties or {}), POLICY_PROPERTY: UInt(connection.sole)}
    same = connection.broker.open_connections(remote.container_id)
    others = [other for other in same if other is not connection]
    if any(_stays(other, connection) for other in others):
        return AmqpError(
            "amqp:invalid-field",
            f"the container {remote.container_id!r} has a connection already",
            {Symbol("invalid-field"): Symbol("container-id")},
        )
    for other in others:
        if other.sole is not None or connection.sole is not None:
            other.close(
                AmqpError(
                    "amqp:resource-locked",
                    f"the container {remote.container_id!r} has connected anew",
                    {Symbol("sole-connection-enforcement"): True},
                )
            )
    return None


def open_granted(engine: Engine, grant: Grant) -> None:
    """Write our open, with the limits that were granted."""
    size = grant.max_frame_size or engine.max_frame_size
    if grant.max_session_window:
        # A window is counted in frames: with larger ones than it is wide, one frame would be more than was allowed.
        size = min(size, max(grant.max_session_window, MIN_MAX_FRAME_SIZE))
    engine.max_frame_size = engine.frames_limit = size
    own = engine.channel_max
    if grant.max_sessions:
        engine.channel_max = grant.max_sessions - 1
    engine.open()
    # Who goes beyond what was announced has that session ended, as policy says it, and not its connection.
    engine.channel_max = max(own, engine.channel_max)


def _stays(older: ServerConnection, newer: ServerConnection) -> bool:
    """Whether the older connection stands in the way of the newer: what the older asked for comes first.

    Nobody closes the connection of somebody else by taking its container-id.
    """
    policy = newer.sole if older.sole is None else older.sole
    return policy == REFUSE_NEW or (policy is not None and older.identity != newer.identity)


OUTPUT_LIMIT: Final = 1 << 15
"""A connection with so much output waiting is sent nothing more until some of it has been taken: in one step one has
a hundred small messages or two, a third of a millisecond of work, and then others may have their turn."""


class ServerConnection(Guest, Temporaries):
    """A connection inside the broker: bytes in, bytes out, deadline out."""

    broker: Broker
    control_kind: type[ControlLink] = ControlLink
    intake = intake_of
    """What reads the messages of a link."""

    def __init__(self, broker: Broker, engine: Engine, number: int, identity: str | None, peer: str) -> None:
        Temporaries.__init__(self, broker)
        Guest.__init__(self, engine, number, identity, peer)
        self.sole: int | None = None
        """It asked to be the only one of its container, and what is to be done about another one (see `greeting`)."""
        self.room = OUTPUT_LIMIT
        self.selecting = 0
        """What its links select by, in characters."""
        self.stalled: list[OutgoingLink] = []
        """Consumers that could take more, were there room for output or an open session window."""
        self.half_sent: list[tuple[OutgoingLink, Delivery, Entry]] = []
        """Pre-settled messages of which frames still wait for the window: gone only once they are sent."""
        self.hindered: list[ControlLink] = []
        """Control links that hold answers back until a message is taken back from the peer (T86)."""
        self.fed: list[IncomingLink] = []
        """Links that messages came on in this batch of input."""
        self.transactions: dict[bytes, Transaction] = {}
        self.answers: dict[str, Queue] = {}
        """By address, the queues of its links that receive from the management node."""
        self.leases = Leases()
        """Freezes that it asked for by request; they end with it."""
        self._sessions: list[EngineSession] = []
        self.reading_on: ReadingOn | None = None
        """While a disposition is worked off in portions, what does that."""
        self._awaited = 0

    def __repr__(self) -> str:
        return f"<ServerConnection {self.number} {self.container_id!r} {self.peer}>"

    # --- bytes and time

    def begin_waiting(self) -> None:
        """Something that it asked for is worked off in portions: it should not ask for more meanwhile."""
        self._awaited += 1
        self.is_busy = True

    def end_waiting(self) -> None:
        """That is done."""
        self._awaited -= 1
        self.is_busy = self._awaited > 0

    def receive_eof(self) -> None:
        if self.reading_on is not None:
            self.reading_on.is_cut_off = True
        else:
            super().receive_eof()

    def take_output(self) -> bytes:
        """Bytes for the peer. Taken, they make room: the next step may have more."""
        if self.engine.has_events:
            self.work()
        data = self.engine.take_output()
        self.room = OUTPUT_LIMIT
        if self.stalled or self.half_sent or self.hindered:
            self._resume()
        if self.engine.out_size:
            self.broker.touch(self)  # the next frames of a large message
        return data

    def still_sending(self) -> Iterable[Delivery]:
        return [delivery for _, delivery, _ in self.half_sent]

    def worked_off(self) -> None:
        if self.fed:
            fed, self.fed = self.fed, []
            for link in fed:
                if not link.over:
                    link.top_up()
        if self.stalled or self.half_sent or self.hindered:
            self._resume()

    def _resume(self) -> None:
        """Have consumers served that waited for room; let pre-settled messages go whose last frame is out."""
        stalled, self.stalled = self.stalled, []
        for consumer in stalled:
            if consumer.gone:
                continue
            if consumer.link.session.blocks(consumer.link) or consumer.is_full:
                self.stalled.append(consumer)
            else:
                ask(consumer)
        half_sent, self.half_sent = self.half_sent, []
        for consumer, delivery, entry in half_sent:
            if consumer.link.session.blocks(consumer.link) or consumer.link.held:
                self.half_sent.append((consumer, delivery, entry))
            elif delivery not in consumer.link.unsent:
                consumer.settle_sent(entry)
        if self.hindered and not self.is_aborting():
            hindered, self.hindered = self.hindered, []
            for control in hindered:
                control.resume()

    # --- events

    def _opened(self) -> None:
        admit(self)
        # Decided now for good: whatever is configured anew holds for connections to come.
        limit_messages(self.engine, self.grant.max_message_size, self._at_hand)

    def _closed(self, error: AmqpError | None) -> None:
        self.end("the connection was closed")
        self.engine.close()

    def _begun(self, session: EngineSession) -> None:
        session.context = []
        self.let_begin(session, self._sessions)

    def _ended(self, session: EngineSession, error: AmqpError | None) -> None:
        if session in self._sessions:
            self._sessions.remove(session)
            session.end()
            self._lose_session(session)

    def _attached(self, link: Link) -> None:
        if self.ended or link.session.silent:
            return  # a frame behind it in the same octets has ended what it belongs to
        link.context = terminal = answer(self, link)
        if terminal is not None:
            link.session.context.append(terminal)

    def refuse(self, link: Link, error: AmqpError) -> None:
        """Answer an attach that is not granted."""
        link.refuse(error)

    def read_filters(self, wished: Mapping[Any, Any] | None) -> Filters:
        """The filters of a source that are in force.  Refusal for one that cannot be."""
        return Filters.read(wished)

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        terminal: Terminal | None = link.context
        if terminal is None:
            link.detach(closed=closed)
            return
        self._parting.detached(link)
        if terminal in link.session.context:
            link.session.context.remove(terminal)
        terminal.detached(closed)

    def _flowed(self, link: Link, properties: Mapping[Any, Any] | None) -> None:
        terminal = link.context
        if isinstance(terminal, OutgoingLink):
            if not terminal.gone:
                terminal.flowed(properties)
        elif isinstance(terminal, Lookup) and not terminal.over:
            terminal.flowed()
        elif isinstance(terminal, Pending):
            terminal.flowed(properties)

    def _delivered(self, link: Link, delivery: Delivery) -> None:
        terminal: IncomingLink | ControlLink | None = link.context
        if terminal is not None and not terminal.over:
            terminal.posted(delivery)
        else:
            link.session.forget(delivery)
            self.missed(link.session, f"the link {link.name!r}", delivery.remote_state)

    def _aborted(self, link: Link, delivery: Delivery) -> None:
        """It never was (2.7.5): no work in its transaction, no outcome; only its credit goes back (T101)."""
        if delivery.oversize:
            self._oversize.ended(self, link, delivery)
        elif isinstance(link.context, IncomingLink) and not link.context.over:
            link.context.top_up()

    def own_node(self, address: str | None) -> ManagementNode | None:
        """The node of the broker's own that has this address, behind which there is no queue."""
        return self.broker.management if address == MANAGEMENT else None

    def missed(self, session: EngineSession, where: str, state: Any) -> None:
        """A message, or an outcome, was dropped with a link or session that ended from here, and nobody hears of it.

        If it was part of a transaction, the others are not committed alone.
        """
        if not isinstance(state, TransactionalState):
            return
        transaction = self.transactions.get(state.txn_id)
        if transaction is not None:
            transaction.fail(ROLLBACK, f"a part of it was dropped with {where}, which was ended here")

    def _disposed(
        self, session: EngineSession, deliveries: list[Delivery], state: Any, settled: bool, sender_role: bool
    ) -> None:
        if self.engine.rest is not None:
            self._read_on_later(deliveries, comes_back(state, settled))
        # What a sender says of its own deliveries changes nothing here: they were decided when they came in.
        if not sender_role:
            disposed(self, session, deliveries, state, settled)

    def _read_on_later(self, deliveries: list[Delivery], come_back: bool) -> None:
        """These are not all that are disposed of."""
        if self.reading_on is None:
            self.reading_on = ReadingOn(self)
            self.begin_waiting()
            self.broker.portions.add(self.reading_on)
        if come_back:
            self.reading_on.halt(deliveries)

    def _failed(self, error: AmqpError) -> None:
        self.end()

    def _too_large(self, link: Link, delivery: Delivery) -> None:
        if link.context is None or link.context.over:
            self.missed(link.session, f"the link {link.name!r}", delivery.remote_state)
        self._oversize.begun(self, link, delivery)

    def census(self) -> tuple[int, int, int]:
        """How many sessions there are, links on which the peer sends, and links on which it receives."""
        terminals = [terminal for session in self._sessions for terminal in session.context]
        receivers = sum(isinstance(terminal, (OutgoingLink, Lookup, Pending)) for terminal in terminals)
        return len(self._sessions), len(terminals) - receivers, receivers

    def count_links(self, *, receivers: bool) -> int:
        """How many links there are on which the peer receives, or else sends; those to the coordinator do not count."""
        kinds = (OutgoingLink, Lookup) if receivers else (IncomingLink,)
        count = 0
        for session in self._sessions:
            for terminal in session.context:
                if isinstance(terminal, Pending):
                    count += not terminal.over and terminal.receives == receivers
                elif isinstance(terminal, kinds):
                    count += not (terminal.gone if isinstance(terminal, OutgoingLink) else terminal.over)
        return count

    def is_posting(self, txn_id: bytes) -> bool:
        """Whether a message of the transaction has begun to arrive and is not whole yet."""
        for session in self._sessions:
            for terminal in session.context:
                if isinstance(terminal, IncomingLink) and terminal.is_amid(txn_id):
                    return True
        return False

    def is_aborting(self) -> bool:
        """Whether the abort of a message, begun and given up, still waits for a session window (T86)."""
        return any(item.delivery.aborted for session in self._sessions for item in session.backlog)

    def flush_dispositions(self, but: EngineSession) -> None:
        """Write what was said in the other sessions before what will be said in this one.

        "The resource MUST determine the outcome of the delivery before committing the transaction, and this MUST be
        communicated to the controller before the acceptance of a successful discharge" (4.4.4.1, T48).
        """
        for session in self._sessions:
            if session is not but:
                session.flush_dispositions()

    # --- endings

    def _lose_session(self, session: EngineSession) -> None:
        """Links go, control links roll back what they declared, the default outcome decides the rest (W16)."""
        session.mute_links()  # what waits for the peer's window is unsent now, also where it closes in good order
        terminals: list[Terminal] = session.context
        for terminal in terminals:
            if isinstance(terminal, OutgoingLink):
                terminal.leave_queue()
                terminal.gone = True
                terminal.take_back_unsent()
            elif isinstance(terminal, ControlLink):
                terminal.lost("the session of the control link ended")
            else:
                terminal.lost()
        self._graces = [(due, link) for due, link in self._graces if link.link.session is not session]
        for consumer, _, entry in self.half_sent:
            if consumer.link.session is session:
                consumer.settle_sent(entry)
        self._give_up_all(list(session.outgoing.values()))
        session.outgoing.clear()
        session.incoming.clear()
        for terminal in terminals:
            if isinstance(terminal, OutgoingLink) and terminal.subscription is not None:
                terminal.subscription.detached(False)
            if not isinstance(terminal, ControlLink) and terminal.made is not None:
                self.delete_temporary(terminal.made)
        terminals.clear()
        self.broker.router.subscriptions.ended(session)
        self._parting.ended(session)

    def _give_up_all(self, deliveries: list[Delivery]) -> None:
        """The default outcome for each, by links that are let go of before the last of them had it."""
        links = ((link, link.context) for link in {delivery.link for delivery in deliveries})
        consumers = {link: consumer for link, consumer in links if isinstance(consumer, OutgoingLink)}
        self.broker.portions.begin(GivingBack(self.broker.settlement, deliveries, consumers))

    def end(self, reason: str = "the connection was lost") -> None:
        """The connection is over, by a close or by a loss: all sessions end, temporary queues go."""
        if self.ended:
            return
        if self.engine.rest is not None:
            for event in take_rest(self.engine):  # what it has said in one frame holds as a whole
                self._disposed(*event[1:])
        self.ended = True
        # Transactions first: what was retired in them is decided by their rollback, not by the loss (b.5, 9).
        for session in self._sessions:
            for terminal in session.context:
                if isinstance(terminal, ControlLink):
                    terminal.lost(reason)
        for session in self._sessions:
            self._lose_session(session)
        self._sessions.clear()
        self.broker.router.subscriptions.ended(self)
        self.broker.freezes.lost(self)
        self.orphan_temporaries()
        self.answers.clear()
        self.leases = Leases()
        self.stalled.clear()
        self.half_sent.clear()
        self.hindered.clear()
        self.broker.forget(self)

    def drop_rest(self) -> None:
        """What came in the same batch is not heard any more; what it would have settled is given up with the rest."""
        settlement = self.broker.settlement
        for event in self._at_hand:
            if event[0] == events.DISPOSED:
                for delivery in event[2]:
                    consumer = delivery.link.context
                    if isinstance(consumer, OutgoingLink):
                        consumer.give_up(settlement, delivery)
        super().drop_rest()


ACTS: Final[dict[int, Callable[..., None]]] = {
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
    events.MISSED: ServerConnection.missed,
    events.FAILED: ServerConnection._failed,
    events.AUTHENTICATED: ServerConnection._authenticated,
    events.ASKED: lambda connection, question: connection.login.asked(question),
    events.JUDGED: lambda connection, verdict: connection.login.judged(verdict),
    events.OVERSIZE: ServerConnection._too_large,
    events.OVERSIZE_ENDED: ServerConnection._too_large_ended,
}
ServerConnection.acts = ACTS
