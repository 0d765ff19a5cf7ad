# Generated from jmsish/app/aio/replies.py by python -m tests.support.generate_sync. Do not edit.
"""Matches the replies on a template's temporary queue to the requests that wait for them."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from jmsish.app.sync.concurrency import Event, Semaphore
from jmsish.app.sync.pool import ManagedConnection
from jmsish.client.discards import Discard
from jmsish.client.operations import Procedure
from jmsish.destination import Destination
from jmsish.errors import ConnectionLostError, JMSError, OperationTimeoutError
from jmsish.message import Message
from jmsish.message.ids import message_id_text
from jmsish.sync.connection import Connection
from jmsish.sync.consumer import MessageConsumer
from jmsish.sync.session import Session


class PendingRequest:
    """A request that waits for its reply."""

    def __init__(self, message: Message) -> None:
        self.message = message
        self._result: Message | JMSError | None = None
        self._done = Event()

    def complete(self, result: Message | JMSError) -> None:
        if self._result is None:
            self._result = result
            self._done.set()

    def fail(self, cause: JMSError) -> None:
        self.complete(ConnectionLostError(f"cannot receive the reply: {cause}", outcome_unknown=True))

    def wait(self, timeout: float) -> Message | None:
        self._done.wait(timeout)
        if isinstance(self._result, JMSError):
            raise self._result
        return self._result


class ReplyQueue:
    """One temporary queue for all requests. It is created on first use, and again after a failure."""

    def __init__(self, connection: ManagedConnection) -> None:
        self._connection = connection
        self._opening = Semaphore(1)
        self._session: Session | None = None
        self._consumer: MessageConsumer | None = None
        self._pending: dict[str, PendingRequest] = {}

    @contextmanager
    def expect(self, message: Message) -> Iterator[PendingRequest]:
        """Set the message's reply-to and correlation ID, and accept its reply until the block ends."""
        connection = self._connection.get()
        consumer = self._open_consumer(connection)
        message.jms_message_id = None
        correlation_id = message.jms_correlation_id = uuid.uuid4().hex
        request = self._pending[correlation_id] = PendingRequest(message)
        try:
            message.jms_reply_to = consumer._session._driver.run(_watch(consumer, request))
            yield request
        finally:
            consumer._core.session.connection.notifier.loss_listeners.discard(request.fail)
            del self._pending[correlation_id]

    def _open_consumer(self, connection: Connection) -> MessageConsumer:
        timeout = self._connection.settings.timeout
        if not self._opening.acquire(timeout):
            raise OperationTimeoutError(f"could not create the reply queue within {timeout:g} s; nothing was sent")
        try:
            if self._consumer is None or self._consumer.is_closed:
                if self._session is not None:
                    with suppress(JMSError):
                        self._session.close()
                self._session = connection.create_session()
                self._consumer = self._session.create_consumer(self._session.create_temporary_queue())
                self._consumer.listener = partial(self._on_reply, connection)
            return self._consumer
        finally:
            self._opening.release()

    def _on_reply(self, connection: Connection, reply: Message) -> None:
        correlation_id = reply.jms_correlation_id or ""
        request = self._pending.get(correlation_id)
        if request is None:  # many JMS responders return the request's message ID instead
            pending = list(self._pending.values())
            answered = message_id_text(reply._correlation_id) or ""
            request = next((each for each in pending if each.message.jms_message_id == answered), None)
        if request is None:
            core = connection._core
            detail = f"correlation ID {correlation_id!r}"
            connection._driver.call(core.discards.record, Discard.UNEXPECTED_REPLY, detail, core.now)
        else:
            request.complete(reply)

    def fail_pending(self, cause: JMSError) -> None:
        for request in list(self._pending.values()):
            request.fail(cause)


def _watch(consumer: MessageConsumer, request: PendingRequest) -> Procedure[Destination]:
    """Return the reply queue, and fail the request when that ends with its connection.

    Both happen in one step, after any reconnect has renamed the queue, so that an earlier loss cannot fail the request.
    """
    connection = consumer._core.session.connection
    yield from connection.wait_online()
    connection.check()
    connection.notifier.loss_listeners.add(request.fail)
    return consumer.destination
