# Generated from jmsish/aio/worker_slot.py by python -m tests.support.generate_sync. Do not edit.
"""The receive, handle and commit loop that a worker runs for each unit of concurrency.

Each such loop is a *slot*. A slot keeps a failed message and retries it locally. Returning the message to the broker
would count toward the broker's delivery limit, at which RabbitMQ deletes it. A handler's sends are buffered until the
handler returns, so undoing an attempt needs no rollback at the broker, and works without transactions.
"""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from dataclasses import dataclass, field

from jmsish.app.context import ListenerContext, OutgoingMessage
from jmsish.app.dead_letters import create_dead_letter
from jmsish.app.handlers import Handler, create_reply
from jmsish.app.listeners import ListenerSettings
from jmsish.errors import (
    ConnectionLostError,
    InvalidSelectorError,
    JMSError,
    JMSSecurityError,
    OperationTimeoutError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsish.message import Message
from jmsish.modes import AcknowledgeMode, DeliveryMode
from jmsish.sync.concurrency import Event, HandlerRunner
from jmsish.sync.consumer import MessageConsumer
from jmsish.sync.pool import CachingSession, SessionPool, SharedConnection
from jmsish.sync.session import Session

_log = logging.getLogger("jmsish.app")

_MIN_RECOVERY_DELAY = 0.1
_MAX_RECOVERY_DELAY = 5.0

# At startup, these errors mean that the configuration is wrong, so waiting would not help.
_CONFIGURATION_ERRORS = (JMSSecurityError, InvalidSelectorError, UnsupportedFeatureError)


class _Abandoned(Exception):
    """The worker is stopping, or the consumer has failed, while a message waits for a retry."""


class _RollbackRequired(Exception):
    """A send failed inside the transaction, which may contain earlier sends for the same message."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error
        # A full destination withheld credit, so this send never reached the broker and can be repeated.
        self.was_blocked = isinstance(error, OperationTimeoutError) and not error.outcome_unknown


@dataclass(slots=True)
class _Batch:
    """The messages that have been received since the last commit."""

    size: int = 0
    dead_lettered: int = 0
    attempts: int = 0  # for the latest message
    temporary_replies: list[OutgoingMessage] = field(default_factory=list)  # to temporary destinations; sent last


class Slot:
    """Handles one message at a time on its own session, and resubscribes after a failure."""

    _runner: HandlerRunner
    _session: CachingSession
    _consumer: MessageConsumer

    def __init__(
        self, settings: ListenerSettings, handler: Handler, connection: SharedConnection, stopping: Event, index: int
    ) -> None:
        self.name = f"jmsish {handler.name} {index}"
        self.started = Event()  # the first attempt to subscribe has ended
        self.problem: str | None = "connecting"
        self.transacted = False
        self.processed = self.failures = self.dead_lettered = 0
        self._settings = settings
        self._retry = settings.retry
        self._handler = handler
        self._connection = connection
        self._stopping = stopping
        self._index = index
        # Non-transacted sends have their own session: RabbitMQ ends a session that uses a missing queue.
        self._direct_session = SessionPool(connection, 1)
        self._has_subscribed = False
        self._is_idle = False
        self._unbatched = 0  # messages to commit one by one, to find the one that made a batch fail

    def run(self) -> None:
        """Process messages until the worker stops."""
        self._runner = HandlerRunner(self._handler)
        with closing(self._runner):
            self._consume_with_recovery()

    def _consume_with_recovery(self) -> None:
        delay = _MIN_RECOVERY_DELAY
        while not self._stopping.is_set():
            try:
                self._consume()
                return
            except _Abandoned:
                continue
            except JMSError as error:
                if isinstance(error, _CONFIGURATION_ERRORS) and not self._has_subscribed:
                    raise
                if self._stopping.is_set():
                    return
                delay = _MIN_RECOVERY_DELAY if self.problem is None else min(2 * delay, _MAX_RECOVERY_DELAY)
                problem = f"cannot consume from {self._settings.destination}: {error}"
                if problem != self.problem:
                    _log.warning("%s; retrying", problem)
                self.problem = problem
            self.started.set()
            self._stopping.wait(delay)

    def interrupt(self) -> None:
        """Wake the slot if it is waiting for a message. A message that arrives meanwhile can still be committed."""
        if self._is_idle:
            with suppress(JMSError):
                self._consumer.close()

    def _consume(self) -> None:
        self._session = CachingSession(self._create_session())
        try:
            self._consumer = self._subscribe(self._session.session)
            self._consumer.include_unreadable = True
            if self._index == 0:
                self._log_subscription()
            self._has_subscribed, self.problem = True, None
            self.started.set()
            while True:
                self._is_idle = True  # set before the check, so that interrupt() cannot miss this receive
                message = None if self._stopping.is_set() else self._consumer.receive()
                self._is_idle = False
                if message is None:
                    return
                self._process_batch(message)
        finally:
            self._is_idle = False
            self._session.close()

    def _create_session(self) -> Session:
        connection = self._connection.get()
        try:
            session = connection.create_session(transacted=True)
        except UnsupportedFeatureError:
            if self.transacted:  # never weaken the guarantee of a running worker
                raise
            session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        self.transacted = session.transacted
        return session

    def _subscribe(self, session: Session) -> MessageConsumer:
        settings = self._settings
        if not settings.subscription:
            return session.create_consumer(settings.destination, settings.selector, prefetch=settings.prefetch)
        create = session.create_shared_durable_consumer if settings.durable else session.create_shared_consumer
        if not settings.shared:
            create = session.create_durable_consumer
        topic = session.create_topic(settings.destination.name)
        return create(topic, settings.subscription, settings.selector, prefetch=settings.prefetch)

    def _log_subscription(self) -> None:
        _log.info("%s is listening on %s", self._handler.name, self._settings.destination)
        if not self.transacted and not self._has_subscribed:
            _log.warning(
                "the broker has no transactions, so processing of %s is at-least-once: "
                "a failure between a send and the acknowledgement duplicates the send",
                self._settings.destination,
            )

    def _process_batch(self, message: Message) -> None:
        """Process this message and any others that are ready, up to the batch size, and commit them."""
        # Without a transaction, delaying the acknowledgement would only risk more duplicates.
        batch, limit = _Batch(), self._settings.batch_size if self.transacted else 1
        if self._unbatched:
            self._unbatched, limit = self._unbatched - 1, 1
        try:
            while True:
                batch.size += 1
                self._process(message, batch)
                if batch.size == limit or batch.attempts > 1 or batch.dead_lettered or self._stopping.is_set():
                    break
                following = self._consumer.receive_no_wait()
                if following is None:
                    break
                message = following
            if self.transacted:
                self._session.session.commit()
            else:
                message.acknowledge()
        except _RollbackRequired as failure:
            self._record_rollback(message, batch, failure.error)
            self._session.session.rollback()
        except TransactionRolledBackError as error:
            self._record_rollback(message, batch, error)
        else:
            self.problem = None
            self.processed += batch.size - batch.dead_lettered
            self.dead_lettered += batch.dead_lettered
            for reply in batch.temporary_replies:
                self._send_temporary_reply(reply)
        self._session.trim()

    def _record_rollback(self, message: Message, batch: _Batch, error: Exception) -> None:
        self.failures += 1
        _log.error("rolled back %d message(s) from %s", batch.size, self._settings.destination, exc_info=error)
        if isinstance(error, ConnectionLostError) or isinstance(error.__cause__, ConnectionLostError):
            return  # not caused by a message
        if batch.size > 1:
            self._unbatched = batch.size
        else:
            self._retry.record_rollback(message, batch.attempts, error)

    def _process(self, message: Message, batch: _Batch) -> None:
        """Return once the message has been handled or dead-lettered, so that it can be committed."""
        batch.attempts, error = 0, None
        if message.delivery_count != 1 or self._retry.rollbacks:
            batch.attempts, error = self._retry.history(message)
            if reason := self._retry.check_deliveries(message):
                return self._reject(message, batch, error or reason)
            if error is None and batch.attempts > 1:  # a single redelivery is normal after a restart
                self._pause(self._retry.delay(batch.attempts - 1))
        unsent = None
        while error is None or self._wait_for_retry(message, batch, error):
            batch.attempts += 1
            try:
                body = self._handler.decode(message)
            except Exception as decode_error:
                self._log_failure(message, batch, decode_error)
                return self._reject(message, batch, decode_error)
            try:
                with self._consumer.processing(message):
                    if not unsent:  # otherwise the handler has succeeded, and only its sends need a retry
                        unsent, reply = self._call_handler(message, body, batch.attempts)
                    (self._send_transacted if self.transacted else self._send_confirmed)(unsent)
            except _RollbackRequired:
                raise
            except Exception as failure:
                error = failure
                self._log_failure(message, batch, error)
            else:
                if reply is not None:
                    batch.temporary_replies.append(reply)
                return

    def _call_handler(
        self, message: Message, body: object, attempt: int
    ) -> tuple[list[OutgoingMessage], OutgoingMessage | None]:
        """Call the handler. Return its sends and, separately, a reply that must wait for the commit."""
        context = ListenerContext(message, attempt)
        try:
            result = self._runner.call(body, context)
        finally:
            context.close()
        reply = None if result is None else create_reply(message, result)
        if reply is None or reply.destination.is_temporary:
            return [*context.sent], reply
        return [*context.sent, reply], None

    def _wait_for_retry(self, message: Message, batch: _Batch, error: Exception) -> bool:
        """Back off after a failed attempt and return True, or dead-letter the message and return False."""
        delay = self._retry.delay(batch.attempts)
        if batch.attempts >= self._retry.max_attempts:
            if self._dead_letter(message, batch, error):
                return False
            delay = max(delay, _MIN_RECOVERY_DELAY)  # dead-lettering failed, so the handler gets another attempt
        self._pause(delay)
        return True

    def _log_failure(self, message: Message, batch: _Batch, error: Exception) -> None:
        self.failures += 1
        text = "%s failed on message %s from %s (attempt %d)"
        source = self._settings.destination
        _log.error(text, self._handler.name, message.jms_message_id, source, batch.attempts, exc_info=error)

    def _pause(self, seconds: float) -> None:
        if self._consumer.is_closed or self._stopping.wait(seconds) or self._consumer.is_closed:
            raise _Abandoned

    def _reject(self, message: Message, batch: _Batch, error: Exception) -> None:
        """Dead-letter a message that must not reach the handler, retrying until the dead letter is accepted."""
        delay = _MIN_RECOVERY_DELAY
        while not self._dead_letter(message, batch, error):
            self._pause(delay)
            delay = min(2 * delay, _MAX_RECOVERY_DELAY)

    def _dead_letter(self, message: Message, batch: _Batch, error: Exception) -> bool:
        """Try to send the dead letter, and return whether that succeeded."""
        if self._session.session.is_closed:  # the broker has taken the message back
            raise _Abandoned
        source, target = self._settings.destination, self._settings.dead_letter
        # Near the broker's delivery limit, risk a duplicate dead letter instead of another rollback.
        # The count of a malformed message is unknown (0), so it may be near the limit too.
        atomic = self.transacted and 0 < message.delivery_count <= self._retry.max_deliveries
        send = self._send_transacted if atomic else self._send_confirmed
        try:
            send([create_dead_letter(message, source, target, error, batch.attempts)])
        except (JMSError, _RollbackRequired) as failure:
            if isinstance(failure, _RollbackRequired) and not failure.was_blocked:
                raise
            self.problem = f"cannot move message {message.jms_message_id} from {source} to {target}: {failure}"
            _log.error("%s; keeping the message. Check that the destination exists and has room", self.problem)
            return False
        _log.warning("moving message %s from %s to %s", message.jms_message_id, source, target)
        batch.dead_lettered += 1
        return True

    def _send_transacted(self, messages: list[OutgoingMessage]) -> None:
        """Add messages to the transaction. Any error except ``_RollbackRequired`` means that none was added."""
        # Attach first: a refused destination then leaves the transaction intact.
        sends = []
        for destination, content, options in messages:
            sends.append((self._session.producer(destination), content, options))
        try:
            for producer, content, options in sends:
                producer.send(content, **options)
        except Exception as error:
            raise _RollbackRequired(error) from error

    def _send_confirmed(self, messages: list[OutgoingMessage]) -> None:
        """Send messages outside a transaction, and remove each from the list once the broker has confirmed it."""
        while messages:
            destination, content, options = messages[0]
            options["delivery_mode"] = DeliveryMode.PERSISTENT  # makes send() wait for the broker
            pooled = self._direct_session.acquire()
            try:
                producer = pooled.producer(destination)
                producer.send(content, **options)
            finally:
                self._direct_session.release(pooled)
            del messages[0]

    def _send_temporary_reply(self, reply: OutgoingMessage) -> None:
        """Reply after the commit, so that a requester that has disconnected cannot fail the transaction."""
        try:
            self._send_confirmed([reply])
        except (JMSError, ValueError) as error:
            _log.warning("could not reply to %s; the requester may have disconnected: %s", reply.destination, error)
