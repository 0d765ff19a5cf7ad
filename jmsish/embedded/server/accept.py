"""Limits and fair scheduling for pending connections: those accepted by TCP but not yet opened by AMQP."""

from __future__ import annotations

import selectors
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from typing import Protocol

DESCRIPTOR_TARGET = 1 << 16
"""The file descriptor limit to request, which is more than a broker needs.

The hard limit is no guide: some systems report it as infinite but grant only tens of thousands.
"""


def raise_descriptor_limit(requested: int = DESCRIPTOR_TARGET) -> int:
    """Raise the process's file descriptor limit and return the new limit, or 0 if it is unknown.

    Only a standalone broker does this. An application that embeds one may depend on the usual limit, because
    ``select`` cannot watch descriptors above 1023.
    """
    limit = 0
    if sys.platform != "win32" and find_spec("resource"):
        import resource

        limit, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        target = requested if hard == resource.RLIM_INFINITY else min(hard, requested)
        if limit != resource.RLIM_INFINITY and limit < target:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
                limit = target
    return limit


_POLL_INTERVAL = 64
"""Most pending connections to serve before polling again, so that hosts that became ready meanwhile get a turn.

Polling after every connection would cost too much: about 1 ms for 2,000 sockets.
"""


class Selectable(Protocol):
    """A socket handler run by the I/O thread."""

    def fileno(self) -> int: ...

    def readable(self) -> None:
        """Handle input, end of input, or an incoming connection."""

    def writable(self) -> None:
        """Resume writing."""

    def close(self) -> None:
        """Close the socket. Also called after a handler raises."""


class PendingSocket(Selectable, Protocol):
    """The handler of a pending connection."""

    @property
    def host(self) -> str:
        """The peer's host, used for fair scheduling."""


class PrioritySelector:
    """A selector that serves open connections before pending ones. Used only by the I/O thread.

    A handshake costs about 0.3 ms, or 1 to 2 ms with TLS, so a burst of them would delay established clients.
    Pending sockets therefore have their own selector, nested in the main one, and only a few are served per loop
    iteration. Hosts are served round-robin, and one host's sockets in the order they became ready.

    Where selectors cannot be nested, as on Windows, all sockets have equal priority.
    """

    def __init__(self) -> None:
        self._main = selectors.DefaultSelector()
        self._pending = selectors.DefaultSelector()
        self._ready: dict[str, dict[PendingSocket, int]] = {}  # by host, in serving order
        self._served = 0  # pending connections served since the last poll
        if hasattr(self._pending, "fileno"):
            self._main.register(self._pending, selectors.EVENT_READ, self)
        else:
            self._pending.close()
            self._pending = self._main

    def select(self, timeout: float | None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait up to ``timeout`` seconds. Ready pending sockets appear as one key whose data is this object."""
        return self._main.select(timeout)

    def ready_pending(self) -> Iterator[tuple[Selectable, int]]:
        """Yield ready pending sockets and their events. The next call continues where the caller stopped."""
        ready = self._ready
        if not ready or self._served >= _POLL_INTERVAL:
            self._poll_pending()
        while ready:
            host = next(iter(ready))
            connections = ready.pop(host)
            connection = next(iter(connections))
            mask = connections.pop(connection)
            if connections:
                ready[host] = connections
            if self._selector_of(connection) is self._pending:  # neither closed nor opened since the poll
                self._served += 1
                yield connection, mask

    def _poll_pending(self) -> None:
        self._served = 0
        for key, mask in self._pending.select(0):
            self._ready.setdefault(key.data.host, {}).setdefault(key.data, mask)

    def watch(self, selectable: Selectable, events: int, *, pending: bool) -> None:
        """Set the events to wait for; 0 unregisters.

        ``pending`` puts the socket in the selector for pending connections. It is ignored if the socket is already
        registered.
        """
        selector = self._selector_of(selectable)
        if selector is None:
            if events:
                (self._pending if pending else self._main).register(selectable, events, selectable)
        elif not events:
            selector.unregister(selectable)
        elif selector.get_key(selectable).events != events:
            selector.modify(selectable, events, selectable)

    def promote(self, selectable: Selectable) -> None:
        """Move a socket to the main selector once its connection has opened."""
        if self._selector_of(selectable) is self._pending and self._pending is not self._main:
            events = self._pending.unregister(selectable).events
            self._main.register(selectable, events, selectable)

    def _selector_of(self, selectable: Selectable) -> selectors.BaseSelector | None:
        if selectable.fileno() >= 0:
            for selector in (self._main, self._pending):
                if selectable in selector.get_map():
                    return selector
        return None

    def close(self) -> None:
        self._pending.close()
        self._main.close()


MAX_PENDING = 4096
MAX_PENDING_PER_HOST = 2048


class PendingConnections[G]:
    """Bounds the number of pending connections, in total and per host. A limit of 0 means unlimited.

    At the per-host limit, the new connection is rejected. At the total limit, it replaces the oldest connection of the
    host with the most pending connections. Real clients open within milliseconds, so a flood mostly evicts its own
    connections.
    """

    def __init__(self, limit: int = MAX_PENDING, limit_per_host: int = MAX_PENDING_PER_HOST) -> None:
        self._limit = limit
        self._limit_per_host = limit_per_host
        self._connections: dict[G, tuple[str, float]] = {}
        self._hosts: dict[str, dict[G, None]] = {}

    def __len__(self) -> int:
        return len(self._connections)

    def __contains__(self, connection: object) -> bool:
        return connection in self._connections

    def count_for(self, host: str) -> int:
        return len(self._hosts.get(host, ()))

    def choose_eviction(self, host: str) -> G | None | bool:
        """Return the connection to close in favour of a new one, None if there is room, or False to reject it."""
        if self._limit_per_host and self.count_for(host) >= self._limit_per_host:
            return False
        if not self._limit or len(self._connections) < self._limit:
            return None
        busiest = max(self._hosts.values(), key=len)
        return next(iter(busiest))

    def add(self, connection: G, host: str, now: float) -> None:
        self._connections[connection] = host, now
        self._hosts.setdefault(host, {})[connection] = None

    def discard(self, connection: G) -> None:
        """Remove a connection that has opened or closed, if present."""
        record = self._connections.pop(connection, None)
        if record is not None:
            same_host = self._hosts[record[0]]
            del same_host[connection]
            if not same_host:
                del self._hosts[record[0]]

    def accepted_before(self, cutoff: float) -> Iterator[G]:
        """Yield the connections accepted at or before ``cutoff``, oldest first."""
        for connection, (_, accepted_at) in list(self._connections.items()):
            if accepted_at > cutoff:
                return
            yield connection
