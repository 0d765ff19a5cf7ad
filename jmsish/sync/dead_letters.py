# Generated from jmsish/aio/dead_letters.py by python -m tests.support.generate_sync. Do not edit.
"""Sends the dead letters of a session's consumers. ``jmsish._api.dead_letters`` builds them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from jmsish._api.dead_letters import Detail, Origin, build_dead_letter, choose_dead_letter_queue, to_error
from jmsish._api.deadline import Deadline
from jmsish._api.routes import ConsumerRoute
from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import StepFuture
from jmsish.codec.message.forwarding import EncodedMessage, read_stated_priority
from jmsish.destination import Destination
from jmsish.errors import JMSError, MessageFormatError, SendRejectedError
from jmsish.message import Message
from jmsish.message.received_copy import decode_again
from jmsish.sync.producer import MessageProducer
lazy from jmsish.sync.session import Session


class DeadLetterSender:
    """Keeps a producer for each of a session's dead-letter queues."""

    def __init__(self) -> None:
        self._producers: dict[Destination, MessageProducer] = {}

    def send(
        self,
        session: Session,
        consumer: ClientConsumer,
        message: Message,
        reason: str | Exception,
        destination: Destination | str | None,
    ) -> None:
        """Implement ``MessageConsumer.dead_letter``."""
        try:
            with session._exclusive:
                error = to_error(reason)
                session._check_received(consumer, message)
                target = choose_dead_letter_queue(consumer, destination)
                original = decode_again(message)
                producer = self._find_producer(session, original, target, is_default=destination is None)
                _send_fullest_letter(producer, original, Origin.of(consumer), target, error)
        except BaseException as failure:
            # A caller that went on to commit would consume the message, and leave no letter.
            session._prevent_commit(f"a dead letter was not sent: {failure!r}")
            raise

    def _find_producer(
        self, session: Session, message: Message, target: Destination, is_default: bool
    ) -> MessageProducer:
        producer = self._producers.get(target)
        if producer is None or producer.is_closed:
            producer = self._producers[target] = _create_producer(session, message, target, is_default)
            producer._core.is_cached = True
        return producer


def _create_producer(session: Session, message: Message, target: Destination, is_default: bool) -> MessageProducer:
    """Create a producer, unless the broker would discard its letters."""
    core = session._core
    while True:
        engine_session = core.engine_session
        if core.connection.vendor.discards_misrouted:
            _check_route(session, ConsumerRoute(target, is_default), message)
        producer = session.create_producer(target)
        if core.engine_session is engine_session:
            return producer
        # An outage may have left the question unanswered, so ask again now that the connection is back.
        producer.close()


def _check_route(session: Session, route: ConsumerRoute, message: Message) -> None:
    """Raise if Artemis would accept a letter, but discard it."""
    with suppress(JMSError):
        with session._connection._connect_apart() as other:
            question = Deadline.for_request(other._core).bound(route.ask(other._core))
            route.record(other._driver.run(question))
    # If an outage has left the question unanswered, the next delivery must ask again.
    session._core.check_transaction()
    route.check(message)


def _send_fullest_letter(
    producer: MessageProducer, message: Message, origin: Origin, target: Destination, error: Exception
) -> None:
    """Send the letter, with less detail each time that it is refused."""
    for detail in Detail:
        letter = build_dead_letter(message, origin, target, error, message.delivery_count, detail)
        if isinstance(letter, EncodedMessage):
            return _send_encoded(producer, letter)
        try:
            return producer.send(letter, priority=read_stated_priority(message))
        except SendRejectedError, MessageFormatError, ValueError:
            if producer.is_closed:
                raise


def _send_encoded(producer: MessageProducer, letter: EncodedMessage) -> None:
    session = producer._session
    deadline = session._core.connection.send_deadline()
    outcome: StepFuture[Any] | None = None if session.transacted else StepFuture()
    session._driver.run(producer._core.send(letter.body, outcome, deadline))
    if outcome is not None:
        producer._await_outcome(outcome, deadline)
