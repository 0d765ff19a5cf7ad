"""Gives the relay's database calls a deadline.

Drivers have no common way to interrupt a call, and some of their ways block on a dead network. So each connection has a
thread, and the caller leaves both behind when a call fails or is overdue. A call that takes effect later does no harm:
it deletes rows that were sent, or extends the lease once.

A login can take longer than any query, for example if it wakes a server or fetches a token. One that is overdue is
therefore not abandoned. Another begins beside it, in case the first has met a dead host, and the first to succeed
is used.
"""

from __future__ import annotations

import queue
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from functools import partial
from typing import Any

from jmsish._util.time import monotonic
from jmsish.app.sync.concurrency import Task
from jmsish.contrib.storage import Deadlines, Storage

_TOLERATED_HANGING_CALLS = 8
_MAX_WAIT = 24 * 3600.0  # below threading.TIMEOUT_MAX on every platform


class Database:
    """A connection that opens on first use, and is replaced after any failure. One thread uses it.

    Args:
        open_storage: Returns a storage that is not connected yet.
        timeout: The seconds allowed for a call.
        max_idle: The seconds for which the server keeps the locks of a connection that has fallen silent.

    Attributes:
        has_failed: Set by a failure, until the user of this object resets it.
    """

    def __init__(self, open_storage: Callable[[], Storage], timeout: float, max_idle: float = _MAX_WAIT) -> None:
        self.has_failed = False
        self._open_storage = open_storage
        self._timeout = min(timeout, _MAX_WAIT)
        # The server gives up first, so that a connection has stopped waiting for a lock before the next one begins.
        self._deadlines = Deadlines(0.9 * self._timeout, min(max_idle, self._timeout))
        self._current: _ConnectionThread | None = None
        self._logins: dict[Future[None], _ConnectionThread] = {}
        self._closing: list[Task] = []
        self._opened_at = float("-inf")

    @property
    def is_connected(self) -> bool:
        """Whether a call has succeeded on the current connection. This is safe to read from any thread."""
        return (connection := self._current) is not None and connection.has_answered

    def call[T](self, queries: Callable[[Storage], T]) -> T:
        """Run ``queries`` in the connection's thread, and return their result.

        Raises:
            TimeoutError: The database did not answer in time.
            Exception: Whatever the database library raises.
        """
        try:
            connection = self._current or self._connect()
            result = connection.submit(queries)
            if not wait([result], self._timeout).done:
                raise TimeoutError(f"the database did not answer within {self._timeout:g} s")
            value = result.result()
            connection.has_answered = True
            return value
        except Exception:
            self.has_failed = True
            if (failed := self._current) is not None:
                self._current = None
                self._close(failed)
            raise

    def _connect(self) -> _ConnectionThread:
        if not any(login.done() for login in self._logins) and self._may_open_another():
            self._opened_at = monotonic()
            connection = _ConnectionThread(self._open_storage(), self._deadlines)
            self._logins[connection.login] = connection
        if not self._logins:
            raise TimeoutError("the database has not answered any of the earlier calls")
        if not (done := wait(self._logins, self._timeout, FIRST_COMPLETED).done):
            raise TimeoutError(f"the login to the database has not finished within {self._timeout:g} s")
        login = min(done, key=lambda each: each.exception() is not None)
        connection = self._current = self._logins.pop(login)
        login.result()
        self._abandon_logins()
        return connection

    def _may_open_another(self) -> bool:
        """Slow down the attempts during a long silence, because each call that hangs keeps a thread and a socket."""
        self._closing = [task for task in self._closing if not task.done()]
        excess = len(self._closing) + len(self._logins) - _TOLERATED_HANGING_CALLS
        return excess <= 0 or monotonic() >= self._opened_at + (excess + 1) * self._timeout

    def _abandon_logins(self) -> None:
        while self._logins:
            self._close(self._logins.popitem()[1])

    def _close(self, connection: _ConnectionThread) -> None:
        connection.close()
        self._closing.append(connection.task)

    def disconnect(self, wait_seconds: float = 0.0) -> None:
        """Have the connection closed, and wait a while for that. The next call opens another."""
        self._abandon_logins()
        connection, self._current = self._current, None
        if connection is not None:
            self._close(connection)
            connection.task.join(wait_seconds)


class _ConnectionThread:
    def __init__(self, storage: Storage, deadlines: Deadlines) -> None:
        self.has_answered = False
        self.login: Future[None] = Future()
        self._storage = storage
        self._calls: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._calls.put((partial(storage.connect, deadlines), self.login))
        self.task = Task(self._run, "jmsish relay database")

    def submit[T](self, queries: Callable[[Storage], T]) -> Future[T]:
        result: Future[T] = Future()
        self._calls.put((partial(self._storage.run, partial(queries, self._storage)), result))
        return result

    def close(self) -> None:
        self._calls.put(None)

    def _run(self) -> None:
        for function, result in iter(self._calls.get, None):
            try:
                result.set_result(function())
            except BaseException as error:
                result.set_exception(error)
            del function, result  # they hold a batch of rows
        with suppress(Exception):
            self._storage.disconnect()
