"""The lobby: connections that were accepted and have not opened yet, about whose peers nothing is known.

Each costs a descriptor and some memory, for as long as its times allow, so their number is bounded: of one host, whose
next one is closed as soon as it is accepted, and in all. When all places are taken the newcomer gets that of the guest
who has waited longest among those of the host that has the most: who means it opens within milliseconds, so a flood
turns its own connections away, and whoever comes meanwhile has as long as the flood takes to fill the lobby once.

No clock and no socket: time is an argument.

The door: connections that were accepted and have not opened have their turns one by one.

The handshakes of one cost some 0.3 ms, with TLS 1 or 2: hundreds that come at once would hold up everybody who is in
for as long as that takes together. So those at the door are watched by a selector of their own, which the selector of
the I/O thread sees as one thing that is readable; and when that thread has heard all who are in (and the listening
sockets, of each of which it accepts one), it hears a few of them. Of one host they are called in the order in which
they were found to have something, each once before it is called again; so nobody at the door is passed over either.
And the hosts take turns: whoever comes from another one than a thousand others does not wait for them.

A selector that cannot be watched by another one (that of Windows) has no door: who is there counts as one who is in.

File descriptors: a socket takes one, and most systems give a program a thousand unless it asks for more.
"""

from __future__ import annotations

import selectors
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from typing import Generic, Protocol, TypeVar

DESCRIPTOR_TARGET = 1 << 16
"""More than a broker lets in; some systems call their hard limit infinite and then give no more than a few ten
thousand."""


def raise_limit(requested: int = DESCRIPTOR_TARGET) -> int:
    """Have the system allow this process as many descriptors as it may; how many that are, 0 where nobody knows.

    For a program that is a broker. One that only has a broker inside keeps its limit: it may be in its interest, as
    ``select`` cannot look at descriptors above 1023.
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
"""After so many turns it is looked again who has something: that may be somebody of another host. (With two thousand
at the door a look takes a millisecond.)"""


class Selectable(Protocol):
    """A socket of the I/O thread."""

    def fileno(self) -> int: ...

    def readable(self) -> None:
        """It has input, an end, or somebody to be accepted."""

    def writable(self) -> None:
        """It takes output again."""

    def close(self) -> None:
        """A fault has met it."""


class PendingSocket(Selectable, Protocol):
    """One who may be at the door."""

    @property
    def host(self) -> str:
        """Those who wait for their turn together: a host."""


class PrioritySelector:
    """Which sockets are watched, inside and at the door. Used by the I/O thread alone."""

    def __init__(self) -> None:
        self._main = selectors.DefaultSelector()
        self._pending = selectors.DefaultSelector()
        self._ready: dict[str, dict[PendingSocket, int]] = {}  # whose turn is next comes first
        self._served = 0  # since it was looked who has something
        if hasattr(self._pending, "fileno"):
            self._main.register(self._pending, selectors.EVENT_READ, self)
        else:
            self._pending.close()
            self._pending = self._main

    def select(self, timeout: float | None) -> list[tuple[selectors.SelectorKey, int]]:
        """Who is in and has something, for so many seconds at most; the door itself where somebody waits at it."""
        return self._main.select(timeout)

    def ready_pending(self) -> Iterator[tuple[Selectable, int]]:
        """Those at the door who have something, with what they have; who is taken from here has had its turn."""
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
            if self._selector_of(connection) is self._pending:  # neither gone nor in since
                self._served += 1
                yield connection, mask

    def _poll_pending(self) -> None:
        self._served = 0
        for key, mask in self._pending.select(0):
            self._ready.setdefault(key.data.host, {}).setdefault(key.data, mask)

    def watch(self, selectable: Selectable, events: int, *, pending: bool) -> None:
        """Watch for these events, 0 for none; where it is watched already it stays inside or at the door."""
        selector = self._selector_of(selectable)
        if selector is None:
            if events:
                (self._pending if pending else self._main).register(selectable, events, selectable)
        elif not events:
            selector.unregister(selectable)
        elif selector.get_key(selectable).events != events:
            selector.modify(selectable, events, selectable)

    def promote(self, selectable: Selectable) -> None:
        """It counts as one of those inside from now on."""
        if self._selector_of(selectable) is self._pending and self._pending is not self._main:
            events = self._pending.unregister(selectable).events
            self._main.register(selectable, events, selectable)

    def _selector_of(self, selectable: Selectable) -> selectors.BaseSelector | None:
        """The selector that watches it."""
        if selectable.fileno() >= 0:
            for selector in (self._main, self._pending):
                if selectable in selector.get_map():
                    return selector
        return None

    def close(self) -> None:
        self._pending.close()
        self._main.close()


G = TypeVar("G")

MAX_PENDING = 4096
MAX_PENDING_PER_HOST = 2048


class PendingConnections(Generic[G]):
    """Guests by their hosts; 0 for either number is no limit."""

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
        """How many of its connections wait here."""
        return len(self._hosts.get(host, ()))

    def choose_eviction(self, host: str) -> G | None | bool:
        """Who has to go if a guest of ``host`` is to come in: somebody, ``None`` if nobody, ``False``: the newcomer."""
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
        """It has opened, or is gone; twice is silent."""
        record = self._connections.pop(connection, None)
        if record is not None:
            same_host = self._hosts[record[0]]
            del same_host[connection]
            if not same_host:
                del self._hosts[record[0]]

    def accepted_before(self, cutoff: float) -> Iterator[G]:
        """Those who have been here since ``moment`` or longer, the first first."""
        for connection, (_, accepted_at) in list(self._connections.items()):
            if accepted_at > cutoff:
                return
            yield connection
