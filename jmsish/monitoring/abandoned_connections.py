"""Returns to SQLAlchemy's pools the connections that metrics collectors have abandoned, and ends their transactions.

A session or connection in a transaction is part of a reference cycle, which an idle process may keep for hours. Only
the garbage collector can tell that from one that the application still uses, where a rollback could discard its work.
So this module collects garbage, but only if a connection that was taken during a scrape is still checked out.
"""

from __future__ import annotations

import gc
import sys
import threading
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from jmsish._util.process import in_child

_watchers: list[Checkouts] = []
in_child(_watchers.clear)  # their threads do not exist in a forked process


class Checkouts:
    """The connections that are taken from SQLAlchemy's pools until ``stop``, by the creating thread and by others."""

    def __init__(self) -> None:
        self._connections: WeakSet[Any] = WeakSet()
        self._of_other_threads: WeakSet[Any] = WeakSet()
        self._thread = threading.get_ident()
        self._lock = threading.Lock()
        self._promotions = _count_promotions()
        self._has_imported = "sqlalchemy" in sys.modules
        if self._has_imported:
            with suppress(Exception):  # the application may have any version, or a stand-in
                _watch_pools()
        _watchers.append(self)

    def add(self, connection: object) -> None:
        with self._lock:
            (self._connections if threading.get_ident() == self._thread else self._of_other_threads).add(connection)

    def stop(self) -> None:
        _watchers.remove(self)

    @property
    def may_be_abandoned(self) -> bool:
        """Whether any connection is still out. One of another thread may be a handler's, or a gauge's helper's."""
        with self._lock:
            of_other_threads = list(self._of_other_threads)
        return not self.are_returned or any(each.is_valid for each in of_other_threads)

    @property
    def are_returned(self) -> bool:
        """Whether the creating thread has returned its own connections."""
        if not self._has_imported:  # if a collector has imported SQLAlchemy, nothing has watched its pools
            return "sqlalchemy" not in sys.modules
        return not any(each.is_valid for each in self._connections)

    def free_after(self, thread: threading.Thread) -> None:
        """Wait until the thread has dropped its thread-local values, and free the connections that nothing uses."""
        thread.join()
        may_be_old = _count_promotions() != self._promotions
        if self.may_be_abandoned:
            gc.collect(1)  # the young generations take about a millisecond
        if may_be_old and not self.are_returned:  # a running handler's connection is no reason for this long pause
            gc.collect()


def _watch_pools() -> None:
    from sqlalchemy import event, pool

    if not event.contains(pool.Pool, "checkout", _on_checkout):
        event.listen(pool.Pool, "checkout", _on_checkout)


def _on_checkout(driver_connection: object, record: object, connection: object) -> None:
    for watcher in _watchers.copy():
        watcher.add(connection)


def _count_promotions() -> int:
    """Return how often the garbage collector has moved surviving objects to its oldest generation."""
    return sum(each["collections"] for each in gc.get_stats()[1:])
