"""A lost connection is made again, with all that the application has on it.

Theory of operation.  `reconnect` is the procedure that the driver runs while the connection is offline: it waits as the
plan says (`reconnection.py`), has the driver dial, and lets `restore` make again what there was, in the order of M107:
temporary destinations, then of each session its transaction, its producers, its consumers.  All that can be said at
once is written at once, and the answers are waited for behind it.  A loss on the way is one more failed attempt.

What somebody was just making when the connection went is made with the rest, and its answer goes to whoever waits for
it; only what was there before is waited for here (`restoring`).

A connection is lost that will be made again: what is over by that, what is kept, and who is told.

Theory of operation.  The objects of the application stay; what they had at the broker is gone.  For each there is one
answer, given here in one step, before anybody else sees the loss:

    a message prefetched                dropped: it comes again, from the broker (M108)
    a delivery not acknowledged         forgotten: to acknowledge it has no effect (the session gets a new ledger)
    a transaction with work             broken: its commit will raise (scenarios 163, 164), its rollback will not (165)
    a commit whose answer is awaited    in doubt (166); a rollback is done, for a loss is one
    a drain, a detach, an end           done: nothing is under way any more
    a receive                           waits on
    a send not written yet              kept, and written when its link is there again
    a send in flight                    raises with `outcome_unknown`, or is kept where `resend_in_flight` says so (D11)
    something being made                goes on: it is made again with the rest (`restoring.py`)

No credit, no link and no buffer outlives this, so none of the short ways of sending and receiving needs to ask whether
the connection stands.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING

from jmsish.client.cbs import address_of, authorised_again
from jmsish.client.client_ids import say_open
from jmsish.client.consumer import ClientConsumer
from jmsish.client.delivery_tracker import ClientLedger
from jmsish.client.links import attach_consumer, attach_producer, attaching
from jmsish.client.operations import Answer, Interrupted, Procedure, fail, settle
from jmsish.client.producer import ClientProducer, unknown_outcome
from jmsish.client.subscriptions import Subscriptions
from jmsish.errors import ConnectionLostError, InvalidClientIDError, JMSError, OperationTimeoutError
from jmsish.events import ConnectionInterrupted, ConnectionRestored, DeliveriesLost, TransactionLost

if TYPE_CHECKING:
    from jmsish.client.connection import ClientConnection
    from jmsish.client.consumer import ClientConsumer
    from jmsish.client.session import ClientSession
    from jmsish.client.transaction import TransactionController
    from jmsish.engine.native.delivery import Delivery
    from jmsish.errors import JMSError
    from jmsish.events import ConnectionEvent
    from jmsish.options import ConnectionTarget


def interrupt(connection: ClientConnection, cause: JMSError) -> None:
    """Act on the loss of a connection, or of one that was just being made again."""
    stood = not connection.offline
    if stood:
        connection.go_offline(cause)
        for controller in [each.controller for each in connection.sessions if each.controller is not None]:
            controller.orphan()
    connection.engine.close()
    broken = Interrupted(str(cause), scope="connection", condition=cause.condition, info=cause.info)
    broken.__cause__ = cause
    connection.broken = broken
    told: list[ConnectionEvent] = []
    unconfirmed = 0
    for session in list(connection.sessions):
        unconfirmed += interrupt_session(session, cause, broken, told)
        if session.closed:
            connection.sessions.discard(session)
    for waiting in connection.take_settling():
        settle(waiting)
    connection.own_session.interrupted(broken)
    connection.subscriptions = Subscriptions(connection)
    for future in (connection.authenticated, connection.opened, connection.dialling):
        fail(future, broken)
    if stood:
        connection.tell(ConnectionInterrupted(connection.peer, cause, unconfirmed))
    for event in told:
        connection.tell(event)


def interrupt_session(session: ClientSession, cause: JMSError, broken: Interrupted, told: list[ConnectionEvent]) -> int:
    """What one session loses.  How many messages have left of which nobody will hear."""
    if session.reading is not None:
        session.reading.fail(cause)
    if session.controller is not None:
        told += _interrupt_transaction(session.controller, cause, broken)
    unconfirmed = _interrupt_sends(session, cause)
    _interrupt_deliveries(session, broken, told)
    for producer in session.producers:
        producer.link = producer.coming = producer.address = None
        if producer.restoring:
            fail(producer.attached, broken)
        credited, producer.credited = producer.credited, None
        settle(credited)
    for gone, party in session.leaving.items():
        party.link = None
        settle(gone)
    if session.restoring:
        fail(session.begun, broken)
    if session.closed:
        settle(session.ended)
    return unconfirmed


# -- transactions ------------------------------------------------------------------------------------------------------


def _interrupt_transaction(
    controller: TransactionController, cause: JMSError, broken: Interrupted
) -> list[ConnectionEvent]:
    had_work, sent = controller.has_work, controller.sent
    controller.interrupted(cause, broken)
    return [TransactionLost(sent, cause)] if had_work else []


# -- what was sent -----------------------------------------------------------------------------------------------------


def _interrupt_sends(session: ClientSession, cause: JMSError) -> int:
    """Keep what was not written, and what may be sent twice; of the rest tell those who wait that nobody knows."""
    connection = session.connection
    again = connection.options.resend_in_flight and session.controller is None
    unconfirmed = 0
    unwritten = list(_unwritten(session))
    in_flight = [each for each in session.engine_session.outgoing.values() if each not in unwritten]
    for delivery in in_flight:
        if not isinstance(delivery.link.context, ClientProducer):
            continue  # what was said to the coordinator
        if delivery.context is None:
            unconfirmed += session.controller is None
        elif not (again and _keep(delivery)):
            connection.resolve(delivery, unknown_outcome(cause))
    for delivery in unwritten:
        if isinstance(delivery.link.context, ClientProducer) and (
            session.controller is not None or not _keep(delivery)
        ):
            connection.resolve(delivery, cause)
    return unconfirmed


def _unwritten(session: ClientSession) -> Iterator[Delivery]:
    """Deliveries of which the broker has nothing, or only a part, which counts as nothing (Part 2, 2.6.14)."""
    links = list(session.engine_session.links.values())
    for link in links:
        yield from link.unsent
    for item in session.engine_session.backlog:
        yield item.delivery
    for link in links:
        for item in link.held:
            yield item.delivery


def _keep(delivery: Delivery) -> bool:
    """Put a message aside for the link to come; false for one that came in pieces, which nobody has any more."""
    producer: ClientProducer = delivery.link.context
    if not delivery.payload or producer.closed:
        return False
    producer.kept.append((delivery.payload, delivery.context))
    delivery.context = None
    return True


# -- what was received -------------------------------------------------------------------------------------------------


def _interrupt_deliveries(session: ClientSession, broken: Interrupted, told: list[ConnectionEvent]) -> None:
    ledger = session.ledger
    consumers = [*session.consumers, *session.lingering]
    unacknowledged = ledger.count
    prefetched = sum(len(each.buffer) for each in session.consumers if not each.browsing)
    if unacknowledged or prefetched:
        owners = dict.fromkeys(each.destination for each in consumers if each.buffer or each.unsettled)
        told.append(DeliveriesLost(tuple(owners), prefetched, unacknowledged))
    ledger.forget()
    session.ledger = ClientLedger(session)
    session.lingering.clear()
    session.involved, session.unheard = {}, {}
    for consumer in consumers:
        interrupt_consumer(consumer, broken)
    session.prompt()


def interrupt_consumer(consumer: ClientConsumer, broken: Interrupted) -> None:
    """Its link is gone, and all that came or was to come by it."""
    consumer.drop_unread()
    consumer.link = consumer.address = None
    consumer.window = 1
    consumer.unsettled = consumer.taken = 0
    consumer.in_transaction = False
    consumer.renewed = True
    if consumer.restoring:
        fail(consumer.attached, broken)
    consumer.end_drain()
    waiter, consumer.waiter = consumer.waiter, None
    settle(waiter)


_log = logging.getLogger("jmsish.client")

Part = ClientProducer | ClientConsumer


class Dial(Answer[None]):
    """What the driver is asked for: connect to `place`, have the connection join it, and say so here."""

    def __init__(self, place: ConnectionTarget) -> None:
        super().__init__()
        self.place = place
        self.since: float | None = None
        """When the broker's time began: what the driver asks the application for before (a token) is not its delay."""


def reconnect(connection: ClientConnection) -> Procedure[None]:
    """Until the connection stands, or there is no hope, or it is closed."""
    plan = connection.reconnection
    assert plan is not None
    while connection.offline and not _is_over(connection):
        where = plan.next()
        if where is None:
            connection.fail(plan.verdict())
            return
        place, at = where
        yield from _pause(connection, at)
        if _is_over(connection):
            return
        plan.due()
        try:
            yield from _attempt(connection, place)
        except JMSError as error:
            if _is_over(connection):
                return
            if connection.broken is None:  # it was not the wire: whoever waits for what would come by it is told
                interrupt(connection, _reason(error))
            connection.engine.close()
            plan.failed(connection.now, _reason(error))
            continue
        attempts = plan.attempts + 1
        first = not plan.ever_stood
        plan.restored(connection.now)
        connection.come_back()
        if not first:
            connection.tell(ConnectionRestored(connection.peer, attempts))


def _is_over(connection: ClientConnection) -> bool:
    return connection.failure is not None or connection.closed


def _check(connection: ClientConnection) -> None:
    """Raise what has ended the attempt; a wait may be over by an answer that came just before."""
    if connection.broken is not None:
        raise connection.broken


def _reason(error: JMSError) -> JMSError:
    """Of a loss on the way, the loss; of a session or link that the broker has no room for yet, that."""
    if isinstance(error, Interrupted) and isinstance(error.__cause__, JMSError):
        return error.__cause__
    return error


def _pause(connection: ClientConnection, at: float) -> Procedure[None]:
    if at > connection.now:
        try:
            yield connection.leaving, at
        except OperationTimeoutError:
            pass


def _attempt(connection: ClientConnection, place: ConnectionTarget) -> Procedure[None]:
    """Resolve, connect, TLS (by the driver), SASL, open: within `connect_timeout`; then all that there was."""
    timeout = place.options.connect_timeout
    deadline = None if timeout is None else connection.now + timeout
    stage = "connect"
    dial = connection.dialling = Dial(place)
    try:
        yield dial, deadline
        connection.dialling = None
        if dial.since is not None and timeout is not None:
            deadline = dial.since + timeout
        stage = "SASL"
        yield connection.authenticated, deadline
        _check(connection)
        if not connection.opening:
            return
        stage = "open"
        say_open(connection.engine, connection.options)
        yield connection.opened, deadline
        _check(connection)
    except OperationTimeoutError as late:
        text = f"{place.peer} accepted the connection and did not answer within {timeout:g} s (stage: {stage})"
        raise ConnectionLostError(text, scope="connection") from late
    finally:
        connection.dialling = None
    try:
        yield from restore(connection)
    except OperationTimeoutError as late:
        text = f"{place.peer} did not take back what was there before: {late}"
        raise ConnectionLostError(text, scope="connection") from late


def restore(connection: ClientConnection) -> Procedure[None]:
    """Make again all that the connection has (M107).  A part that the broker refuses ends itself, or the connection."""
    yield from connection.temporary.restore()
    _check(connection)
    yield from authorised_again(connection, [address_of(part) for part in _parts(connection)])
    _check(connection)
    awaited: list[tuple[ClientSession, Part | None, Future[None]]] = []
    for session in list(connection.sessions):
        if not session.closed:
            awaited += _begin_again(session)
    for session, part, future in awaited:
        try:
            yield future, connection.request_deadline()
            _check(connection)
        except (Interrupted, OperationTimeoutError):
            raise
        except JMSError as error:
            if not (session.closing or _is_leaving(part)):
                _refused(connection, session, part, error)
    for session in dict.fromkeys(session for session, part, _ in awaited if part is None):
        if session.controller is not None and not session.closing:
            yield from session.controller.ready()
            _check(connection)
    for session, part, _ in awaited:
        session.restoring = False
        if part is not None:
            part.restoring = False


def _parts(connection: ClientConnection) -> list[Part]:
    parts: list[Part] = []
    for session in connection.sessions:
        parts += [*session.producers, *session.consumers]
    return parts


def _is_leaving(part: Part | None) -> bool:
    return part is not None and (part.closed or (isinstance(part, ClientConsumer) and part.closing))


def _begin_again(session: ClientSession) -> Iterator[tuple[ClientSession, Part | None, Future[None]]]:
    """Say all of one session; what has to be waited for."""
    connection = session.connection
    session.engine_session = connection.engine.begin()
    session.engine_session.context = session
    session.ledger = ClientLedger(session)  # which goes by what the broker can do
    known = session.begun.done()
    if known:
        session.begun, session.restoring = Answer(), True
        yield session, None, session.begun
    if session.controller is not None:
        attached = session.controller.attach()
        if known:
            yield session, None, attached
    parts: list[Part] = [*session.producers, *session.consumers]
    for part in parts:
        if part.attached.done() or part.restoring:
            part.attached, part.restoring = Answer(), True
        future = part.attached
        if _attach_again(part) and part.restoring:
            yield session, part, future


def _attach_again(part: Part) -> bool:
    """Whether there is an answer to wait for."""
    try:
        if isinstance(part, ClientConsumer):
            with attaching(f"the consumer of {part.destination} not, though it was there before: nothing"):
                attach_consumer(part)
            return True
        connection = part.session.connection
        part.relayed = part.destination is not None or connection.offers("ANONYMOUS-RELAY")
        if not part.relayed:
            settle(part.attached)
            return False
        with attaching(f"the producer of {part.destination} not, though it was there before: nothing"):
            attach_producer(part, part.destination)
    except JMSError as error:
        fail(part.attached, error)
    return True


def _refused(connection: ClientConnection, session: ClientSession, part: Part | None, error: JMSError) -> None:
    """M110: what the broker does not take back closes alone where that is wished, else with the whole connection."""
    what = "a session" if part is None else repr_of(part)
    text = f"{connection.peer} did not take back {what} after the connection was lost: {error}"
    if error.condition == "amqp:resource-locked" or isinstance(error, InvalidClientIDError):
        # Held by our own connection, which the broker does not miss yet: it is tried again.
        raise ConnectionLostError(text, scope="connection", condition=error.condition) from error
    if part is not None and (connection.options.close_links_that_fail_on_reconnect or _is_temporary(part)):
        _log.warning("%s", text)
        if part.failure is None:
            part.fail(error)
        if isinstance(part, ClientConsumer):
            session.forget(part)
        elif part in session.producers:
            session.producers.remove(part)
        connection.report(error)
        return
    failure = ConnectionLostError(text, scope=error.scope, condition=error.condition, info=error.info)
    failure.__cause__ = error
    connection.fail(failure)
    raise failure


def _is_temporary(part: Part) -> bool:
    """What was there for a temporary destination of somebody, which went meanwhile, ends alone."""
    return part.destination is not None and part.destination.is_temporary


def repr_of(part: Part) -> str:
    """A consumer or producer, for error texts."""
    kind = "consumer" if isinstance(part, ClientConsumer) else "producer"
    return f"the {kind} of {part.destination or 'any destination'}"
