"""Returns to SQLAlchemy's pools the connections that metrics collectors have abandoned, and ends their transactions.

A session or connection in a transaction is part of a reference cycle, which an idle process may keep for hours. Only
the garbage collector can tell that from one that the application still uses, where a rollback could discard its work.
So this module collects garbage, but only if a connection that was taken during a scrape is still checked out.
If ``watch_pools`` could not be called in time, that is unknown, and a collection follows every scrape.
"""

from __future__ import annotations

import gc
import sys
import threading
import weakref
from collections import deque
from contextlib import suppress
from typing import Any, NamedTuple

from jmsish._util.process import in_child


class _Checkout(NamedTuple):
    connection: weakref.ref[Any]
    thread: threading.Thread

    @property
    def is_out(self) -> bool:
        connection = self.connection()
        return connection is not None and bool(connection.is_valid)

    @property
    def has_lost_thread(self) -> bool:
        return self.thread not in threading.enumerate()


_are_pools_watched = False
_watchers: list[Checkouts] = []
_undecided: deque[_Checkout] = deque()
"""The checkouts whose threads have outlasted a scrape. Such a thread may be a gauge's, and end a moment later."""

# Their threads do not exist in a forked process.
in_child(_watchers.clear)
in_child(_undecided.clear)


def watch_pools() -> None:
    """Have SQLAlchemy report its checkouts, if it is imported.

    Call this only before handlers run: a new listener fails each checkout that is inside another listener of the class.
    """
    global _are_pools_watched
    if "sqlalchemy" in sys.modules and not _are_pools_watched:
        # The application may have any version, or a stand-in.
        with suppress(Exception):
            from sqlalchemy import event, pool

            event.listen(pool.Pool, "checkout", _on_checkout)
            _are_pools_watched = True


class Checkouts:
    """The connections that are taken from SQLAlchemy's pools until ``stop``, by the creating thread and by others."""

    def __init__(self) -> None:
        self._checkouts = _take_orphans()
        self._has_orphans = bool(self._checkouts)
        self._thread = threading.current_thread()
        self._lock = threading.Lock()
        self._promotions = _count_promotions()
        _watchers.append(self)

    def add(self, connection: object) -> None:
        checkout = _Checkout(weakref.ref(connection), threading.current_thread())
        # Drop the returned ones, since a collector may be stuck for ever while handlers go on.
        with self._lock:
            self._checkouts = [*self._list_open(), checkout]

    def stop(self) -> None:
        _watchers.remove(self)

    @property
    def may_be_abandoned(self) -> bool:
        """Whether any connection is still out. One of another thread may be a handler's, or a gauge's helper's."""
        return not self.are_returned or bool(self._list_open())

    @property
    def are_returned(self) -> bool:
        """Whether the creating thread, and each thread that has ended, is known to have returned its connections."""
        if not _are_pools_watched:
            return "sqlalchemy" not in sys.modules
        return not any(each.thread is self._thread or each.has_lost_thread for each in self._list_open())

    def _list_open(self) -> list[_Checkout]:
        return [each for each in self._checkouts if each.is_out]

    def free_after(self, thread: threading.Thread) -> None:
        """Wait until the thread has dropped its thread-local values, and free the connections that nothing uses."""
        thread.join()
        may_be_old = self._has_orphans or _count_promotions() != self._promotions
        _undecided.extend([each for each in self._list_open() if not each.has_lost_thread])
        if self.may_be_abandoned:
            gc.collect(1)  # the young generations take about a millisecond
        if may_be_old and not self.are_returned:  # a running handler's connection is no reason for this long pause
            gc.collect()


def _take_orphans() -> list[_Checkout]:
    """Return the undecided checkouts whose threads have ended, and forget those that have been returned."""
    orphans = []
    # The thread of a stuck collector's successor may empty the queue meanwhile.
    with suppress(IndexError):
        for _ in range(len(_undecided)):
            checkout = _undecided.popleft()
            if checkout.has_lost_thread:
                orphans.append(checkout)
            elif checkout.is_out:
                _undecided.append(checkout)
    return [each for each in orphans if each.is_out]


def _on_checkout(driver_connection: object, record: object, connection: object) -> None:
    for watcher in list(_watchers):
        watcher.add(connection)


def _count_promotions() -> int:
    """Return how often the garbage collector has moved surviving objects to its oldest generation."""
    return sum(each["collections"] for each in gc.get_stats()[1:])
