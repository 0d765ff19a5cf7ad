"""Returns to SQLAlchemy's pools the connections that metrics collectors have abandoned, and ends their transactions.

A session or connection in a transaction is part of a reference cycle, which an idle process may keep for hours. Only
the garbage collector can tell that from one that the application still uses, where a rollback could discard its work.
So this module collects garbage, but only after a thread has ended with a connection checked out.
"""

from __future__ import annotations

import gc
import sys
import threading
from contextlib import suppress
from typing import Any
from weakref import WeakSet

_thread = threading.local()


class Checkouts:
    """The connections that the thread which creates this object takes from SQLAlchemy's pools."""

    def __init__(self) -> None:
        self._connections: WeakSet[Any] = WeakSet()
        self._promotions = _count_promotions()
        self._has_imported = "sqlalchemy" in sys.modules
        if self._has_imported:
            with suppress(Exception):  # the application may have any version, or a stand-in
                _watch_pools()
        _thread.connections = self._connections

    @property
    def are_returned(self) -> bool:
        if not self._has_imported:  # if a collector has imported SQLAlchemy, nothing has watched its pools
            return "sqlalchemy" not in sys.modules
        return not any(each.is_valid for each in self._connections)

    def free_after(self, thread: threading.Thread) -> None:
        """Wait until the thread has dropped its thread-local values, and free the connections that nothing uses."""
        thread.join()
        may_be_old = _count_promotions() != self._promotions
        if not self.are_returned:
            gc.collect(1)  # the young generations take about a millisecond
        if may_be_old and not self.are_returned:
            gc.collect()


def _watch_pools() -> None:
    from sqlalchemy import event, pool

    if not event.contains(pool.Pool, "checkout", _on_checkout):
        event.listen(pool.Pool, "checkout", _on_checkout)


def _on_checkout(driver_connection: object, record: object, connection: object) -> None:
    if (connections := getattr(_thread, "connections", None)) is not None:
        connections.add(connection)


def _count_promotions() -> int:
    """Return how often the garbage collector has moved surviving objects to its oldest generation."""
    return sum(each["collections"] for each in gc.get_stats()[1:])
