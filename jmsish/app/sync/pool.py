# Generated from jmsish/app/aio/pool.py by python -m tests.support.generate_sync. Do not edit.
"""A shared connection, cached producers and pooled sessions, for the worker and template."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial

from jmsish._api.deadline import Deadline
from jmsish.app.settings import ConnectionSettings
from jmsish.app.sync.concurrency import Lock, Semaphore, Task
from jmsish.client.errors import copy_error
from jmsish.client.recovery import wait_for_any_broker
from jmsish.destination import Destination
from jmsish.errors import ConnectionLostError, IllegalStateError, JMSError, OperationTimeoutError
from jmsish.sync.connection import Connection, connect
from jmsish.sync.producer import MessageProducer
from jmsish.sync.session import Session

_log = logging.getLogger("jmsish.app")

MAX_CACHED_PRODUCERS = 128
"""The most producers that a session of a template, worker or relay keeps. RabbitMQ allows 256 links in a session."""
MIN_CACHED_PRODUCERS = 32
_PRODUCER_BUDGET = 2048


def cache_size_for(sessions: int) -> int:
    """Return how many producers each of so many sessions keeps. A broker may limit the links of a connection."""
    return max(MIN_CACHED_PRODUCERS, min(_PRODUCER_BUDGET // sessions, MAX_CACHED_PRODUCERS))


def _no_wait(connection: Connection) -> Deadline:
    """Return the deadline for closing what has already failed.

    Such a close needs nothing from the broker. It must not wait for callbacks either: one may be waiting to log the
    failure, through a handler that the caller is inside.
    """
    return Deadline(connection._core, 0.0)


class _Attempt:
    """An attempt to connect. Only its callers refer to it once it has failed, because the error holds their frames."""

    error: JMSError | None = None


class _BackgroundAttempt:
    """Connects in a thread or task of its own, so that a caller can stop waiting even during a name lookup."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self.result: Connection | Exception | None = None
        self.task = Task(partial(copy_context().run, self._run, connect), "jmsish connect")

    def _run(self, connect: Callable[[], Connection]) -> None:
        try:
            self.result = connect()
        except Exception as error:
            self.result = error


class ManagedConnection:
    """A connection for many sessions. It is opened on first use, and opened again after it has failed.

    Args:
        settings: How to connect.
        on_demand: Whether callers come with work that cannot wait, as a template's do. During a failover, they then
            cause extra attempts, and ``get`` waits until every broker has been tried. The user's own delays and
            timeouts take precedence.
    """

    def __init__(self, settings: ConnectionSettings, *, on_demand: bool = False) -> None:
        self.settings = settings
        self.on_lost: Callable[[Connection, JMSError], None] | None = None
        self._on_demand = on_demand
        self._connection: Connection | None = None
        # A template's callers keep their order. A worker's units have none, and handing the lock to each in turn would
        # take ever longer while those before it work off a backlog.
        self._connecting = Semaphore(1) if on_demand else Lock()
        self._attempt = _Attempt()
        self._background: _BackgroundAttempt | None = None
        self._closed = self._is_released = False

    @property
    def is_connected(self) -> bool:
        connection = self._connection
        return connection is not None and not connection.is_closed and not connection._core.offline

    def get(self) -> Connection:
        """Return an open connection. Concurrent callers share one connection attempt and its result."""
        connection = self._connection
        if connection is not None:
            connection._driver.catch_up()
        if connection is None or connection.is_closed:
            connection = self._share_attempt()
        if connection._core.offline and self._on_demand and not self.settings.sets_call_timeouts:
            connection._driver.run(wait_for_any_broker(connection._core, self.settings.timeout))
        return connection

    def get_within(self, timeout: float) -> Connection:
        """Return a connection that is open or reconnecting, within ``timeout`` seconds.

        An attempt goes on after the timeout. Others may share it, and the next caller may find that it has succeeded.
        """
        connection = self._connection
        if connection is not None:
            connection._driver.catch_up()
            if not connection.is_closed:
                return connection
        attempt = self._background
        if attempt is None or attempt.task.done():
            attempt = self._background = _BackgroundAttempt(self._share_attempt)
        attempt.task.join(timeout)
        result = attempt.result
        if result is None:
            self._check_open()
            raise OperationTimeoutError(f"could not connect to {self.settings.target.url} within {timeout:g} s")
        if isinstance(result, Exception):
            raise copy_error(result) if isinstance(result, JMSError) else result
        return result

    def _share_attempt(self) -> Connection:
        attempt = self._attempt
        timeout = self.settings.attempt_timeout
        if not self._connecting.acquire(timeout):
            raise OperationTimeoutError(f"could not connect to {self.settings.target.url} within {timeout:g} s")
        try:
            if self._connection is not None and not self._connection.is_closed:
                return self._connection
            if attempt.error is not None:
                raise copy_error(attempt.error)
            return self._replace_connection()
        finally:
            self._connecting.release()

    def _replace_connection(self) -> Connection:
        if self._connection is not None:
            with suppress(JMSError):
                self._connection._close(_no_wait(self._connection))
        self._check_open()
        try:
            connection = self._connect()
        except JMSError as error:
            self._attempt.error = error
            self._attempt = _Attempt()
            raise
        core = connection._core
        connection.exception_listener = self._log_error
        core.notifier.loss_listeners.add(partial(self._on_loss, connection))
        if core.failover is not None:
            core.failover.retries_on_demand = self._on_demand and not self.settings.sets_reconnect_delays
        self._connection = connection
        if self._closed:  # close() ran during the attempt
            self._disconnect()
        elif self._is_released:
            self.release()
        self._check_open()
        return connection

    def _connect(self) -> Connection:
        settings = self.settings
        try:
            connection = connect(settings.url, **settings.keywords)
        except ValueError as error:
            if not settings.has_connected:
                raise
            # The settings have not changed, so a file has, as in the rotation of a certificate and its key.
            raise ConnectionLostError(
                f"cannot connect to {settings.target.url}: {error}", scope="connection"
            ) from error
        settings.has_connected = True
        return connection

    def _check_open(self) -> None:
        if self._closed:
            raise IllegalStateError("the connection is closed")

    def _log_error(self, error: JMSError) -> None:
        # Cached producers are routinely detached, for example when a reply queue is deleted.
        _log.log(logging.INFO if error.scope == "link" else logging.WARNING, "%s", error)

    def _on_loss(self, connection: Connection, cause: JMSError) -> None:
        if self.on_lost is not None:
            self.on_lost(connection, cause)

    def _disconnect(self) -> None:
        if self._connection is not None:
            with suppress(JMSError):
                self._connection.close()

    def close(self) -> None:
        self._closed = True
        self._disconnect()

    def release(self) -> None:
        """Close in the background once all sends have finished. This is for finalizers, and does not block."""
        self._is_released = True
        if self._connection is not None:
            self._connection._driver.release()


class CachingSession:
    """A session with a producer for each destination.

    Unlike an anonymous producer, such a producer detects a missing or forbidden destination before anything is sent.
    """

    def __init__(self, session: Session, size: int = MAX_CACHED_PRODUCERS) -> None:
        self.session = session
        self._size = size
        self._producers: dict[Destination, MessageProducer] = {}

    def producer(self, destination: Destination) -> MessageProducer:
        producer = self._producers.get(destination)
        if producer is not None and not producer.is_closed:
            return producer
        if producer is not None:
            self._evict(destination)
        if not self.session.transacted:
            self.trim()
        producer = self._producers[destination] = self.session.create_producer(destination)
        producer._core.is_cached = True
        return producer

    def lacks_credit(self, destination: Destination) -> bool:
        """Return whether there is a producer for the destination, and its next send would have to wait."""
        producer = self._producers.get(destination)
        return producer is not None and (link := producer._core.link) is not None and link.credit <= 0

    def trim(self) -> None:
        """Close the oldest producers. For a transacted session, call this between transactions."""
        while len(self._producers) > self._size:
            self._evict(next(iter(self._producers)))

    def _evict(self, destination: Destination) -> None:
        with suppress(JMSError):
            self._producers.pop(destination).close()

    def validate(self) -> bool:
        """Return whether the session is usable, given everything that the broker has sent. If not, close it.

        The broker may have closed the connection while the process was suspended. A send would then fail with an
        unknown outcome.
        """
        session = self.session
        session._driver.catch_up()
        if session.is_closed or session._core.closing:
            deadline = _no_wait(session._connection)
            with suppress(JMSError):
                session._close(deadline, callback_deadline=deadline)
            return False
        transaction = session._core.transaction
        if transaction is not None and transaction.orphaned:  # it was lost while idle, and so had no work to lose
            session.rollback()
        return True

    def close(self) -> None:
        with suppress(JMSError):
            self.session.close()


class SessionPool:
    """Lends a bounded number of sessions, and replaces those that have closed or failed."""

    def __init__(self, connection: ManagedConnection, size: int, *, transacted: bool = False) -> None:
        self._connection = connection
        self._timeout = connection.settings.timeout
        self._size = size
        self._transacted = transacted
        self._permits = Semaphore(size)
        self._idle: list[CachingSession | None] = [None] * size  # None: not created yet

    def acquire(self, timeout: float | None = None) -> CachingSession:
        timeout = timeout or self._timeout
        if not self._connection.is_connected:  # first, or callers beyond the pool's size would time out meanwhile
            self._connection.get()
        if not self._permits.acquire(timeout):
            raise OperationTimeoutError(
                f"no session became free within {timeout:g} s (max_sessions={self._size}); nothing was sent"
            )
        pooled = self._idle.pop()
        try:
            if pooled is not None and pooled.validate():
                if not self._connection.is_connected:  # the validation has just noticed a loss
                    self._connection.get()
                return pooled
            connection = self._connection.get()
            return CachingSession(connection.create_session(self._transacted), cache_size_for(self._size))
        except BaseException:
            self.release(pooled)
            raise

    def release(self, pooled: CachingSession | None) -> None:
        self._idle.append(pooled)
        self._permits.release()
