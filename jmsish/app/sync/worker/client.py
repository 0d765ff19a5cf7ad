# Generated from jmsish/app/aio/worker/client.py by python -m tests.support.generate_sync. Do not edit.
"""What the worker needs from a connection or a producer beyond the public API. ``receiver`` has that for consumers."""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from jmsish._api.deadline import Deadline
from jmsish.app.context import OutgoingMessage
from jmsish.app.sync.pool import ManagedConnection
from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.vendors import vendor_of
from jmsish.client.vendors.rabbitmq.declare import Declarer
from jmsish.client.vendors.rabbitmq.provisioner import declare, declarer_of
from jmsish.codec.message.forwarding import EncodedMessage
from jmsish.destination import Destination
from jmsish.errors import JMSError, OperationTimeoutError
from jmsish.modes import DeliveryMode
from jmsish.sync.connection import Connection
from jmsish.sync.consumer import MessageConsumer
from jmsish.sync.producer import MessageProducer
from jmsish.sync.session import Session
from jmsish.sync.session_guard import SessionGuard

_ALL_MODES = tuple(DeliveryMode)


class Client:
    """An open connection, and the traits of the broker to which it is connected at present."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.core = core = connection._core
        """The connection's state, for the functions of ``jmsish.client`` and ``jmsish.app``."""
        self.run = connection._driver.run
        self.options = core.options
        self.profile = core.profile
        self.vendor = vendor_of(core.profile)
        self.declares = declarer_of(core) is not None
        self.shares_commits = self.vendor.shares_commits and core.is_direct
        self.session_limit = core.engine.session_limit
        # Each side advertises half of its idle timeout (AMQP 1.0 Part 2, 2.4.5), and either can end the connection.
        remote_milliseconds = core.remote and core.remote.idle_time_out
        self.max_silence = min((remote_milliseconds or math.inf) / 1000, (core.options.idle_timeout or math.inf) / 2)
        """The seconds for which the process can stand still without missing a heartbeat."""

    @classmethod
    def when_online(cls, connection: Connection) -> Client:
        """Wait for a reconnect. Until it has finished, the next broker's traits and limits are unknown."""

        def wait_and_create() -> Procedure[Client]:
            yield from connection._core.wait_online()
            return cls(connection)  # in the same step, so that no further loss comes in between

        return connection._driver.run(wait_and_create())

    def declare[T](self, request: Callable[[Declarer], Procedure[T]]) -> T | None:
        """Make a request to declare or find queues, if the ``declare`` option applies. Otherwise return None."""
        return self.run(declare(self.core, request))

    def connect_apart(self) -> Connection:
        return self.connection._connect_apart()

    def abandon_send(self, outcome: Future[Any]) -> None:
        self.connection._driver.call(self.core.abandon_send, outcome)

    def create_unguarded_session(self) -> Session:
        """Create a session that several units may use at once, each through a producer of its own."""
        session = self.connection.create_session()
        remove_guard(session)
        return session


def run_with_wait[T](
    connection: Connection,
    request: Callable[[ClientConnection], Procedure[T]],
    wait: Callable[[Future[Any], float | None], Any],
) -> T:
    """Run a request, and have ``wait`` get each response, from its future and its deadline."""
    return connection._driver.run(request(connection._core), wait=wait)


def wait_until_done(connection: Connection, future: Future[Any], seconds: float) -> bool:
    """Wait up to ``seconds`` for a response, and return whether it has come."""
    with suppress(OperationTimeoutError):
        connection._driver.wait(future, connection._driver.time() + seconds)
    return future.done()


def remove_guard(session: Session) -> None:
    """Turn off the check that only one caller uses the session at a time."""
    session._exclusive = _NoGuard()


def start_send(producer: MessageProducer, send: OutgoingMessage, is_confirmed: bool = True) -> Future[Any] | None:
    """Send without waiting for the broker. Return the future of the outcome, if ``is_confirmed`` is set."""
    if isinstance(send.content, EncodedMessage):
        outcome: Future[Any] = StepFuture()
        producer._session._driver.run(producer._core.send(send.content.body, outcome))
        return outcome
    producer._core.blocking_modes = _ALL_MODES if is_confirmed else ()
    outcomes: list[Future[Any]] = []
    producer._pending_outcomes = outcomes
    try:
        producer.send(send.content, **send.options)
    except Exception:
        if not outcomes:  # after a write timeout, the send is still on its way and its outcome will come
            raise
    return outcomes[0] if outcomes else None


class _NoGuard(SessionGuard):
    """Allows concurrent use of a session whose users have no producer and no transaction in common."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, *exc_info: Any) -> None:
        pass


def awaits_outcome(producer: MessageProducer | None) -> bool:
    """Return whether a producer has sends that are not written or not confirmed yet."""
    if producer is None or (link := producer._core.link) is None:
        return False
    return bool(link.unsent or producer._session._driver.call(producer._core._unsettled_sends))


def limit_wait_for_credit(producer: MessageProducer, seconds: float) -> None:
    producer._core.credit_timeout = seconds


def wait_for_outcome(session: Session, outcome: Future[Any], seconds: float) -> None:
    session._driver.wait(outcome, session._driver.time() + seconds)


def wait_until_read(session: Session, seconds: float) -> None:
    """Wait until the broker has read everything that the session has written."""
    wait_for_outcome(session, session._driver.call(session._core.round_trip), seconds)


def check_delay(producer: MessageProducer, queue: Destination) -> None:
    producer._core.check_delay(queue)


def read_link_name(consumer: MessageConsumer) -> str | None:
    return None if (link := consumer._core.link) is None else link.name


def close_session(session: Session, waits: bool = True) -> bool:
    """Close a session, and ignore errors. Return False if the broker did not respond in time."""
    deadline = Deadline.for_close(session._core.connection) if waits else Deadline(session._core.connection, 0.0)
    with suppress(JMSError):
        session._close(deadline, callback_deadline=deadline)
    return deadline.remaining() != 0


def close_without_waiting(managed: ManagedConnection) -> None:
    if (connection := managed._connection) is not None:
        with suppress(JMSError):
            connection._close(Deadline(connection._core, 0.0))


def has_output(managed: ManagedConnection) -> bool:
    """Return whether frames, such as an acknowledgement, have yet to be written."""
    return managed._connection is not None and managed._connection._core.output_size > 0


def may_use_broker(managed: ManagedConnection, container_id: str) -> bool:
    """Return whether the last broker that was reached has this container ID, or no broker has been reached yet."""
    remote = None if managed._connection is None else managed._connection._core.remote
    return remote is None or remote.container_id == container_id
