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

__all__ = ["Door", "Guest", "Lobby", "Watched", "raise_limit"]


ENOUGH = 1 << 16
"""More than a broker lets in; some systems call their hard limit infinite and then give no more than a few ten
thousand."""


def raise_limit(wanted: int = ENOUGH) -> int:
    """Have the system allow this process as many descriptors as it may; how many that are, 0 where nobody knows.

    For a program that is a broker. One that only has a broker inside keeps its limit: it may be in its interest, as
    ``select`` cannot look at descriptors above 1023.
    """
    limit = 0
    if sys.platform != "win32" and find_spec("resource"):
        import resource

        limit, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        target = wanted if hard == resource.RLIM_INFINITY else min(hard, wanted)
        if limit != resource.RLIM_INFINITY and limit < target:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
                limit = target
    return limit


_LOOK = 64
"""After so many turns it is looked again who has something: that may be somebody of another host. (With two thousand
at the door a look takes a millisecond.)"""


class Watched(Protocol):
    """A socket of the I/O thread."""

    def fileno(self) -> int: ...

    def readable(self) -> None:
        """It has input, an end, or somebody to be accepted."""

    def writable(self) -> None:
        """It takes output again."""

    def close(self) -> None:
        """A fault has met it."""


class Guest(Watched, Protocol):
    """One who may be at the door."""

    @property
    def crowd(self) -> str:
        """Those who wait for their turn together: a host."""


class Door:
    """Which sockets are watched, inside and at the door. Used by the I/O thread alone."""

    def __init__(self) -> None:
        self._inside = selectors.DefaultSelector()
        self._outside = selectors.DefaultSelector()
        self._waiting: dict[str, dict[Guest, int]] = {}  # whose turn is next comes first
        self._turns = 0  # since it was looked who has something
        if hasattr(self._outside, "fileno"):
            self._inside.register(self._outside, selectors.EVENT_READ, self)
        else:
            self._outside.close()
            self._outside = self._inside

    def select(self, timeout: float | None) -> list[tuple[selectors.SelectorKey, int]]:
        """Who is in and has something, for so many seconds at most; the door itself where somebody waits at it."""
        return self._inside.select(timeout)

    def waiting(self) -> Iterator[tuple[Watched, int]]:
        """Those at the door who have something, with what they have; who is taken from here has had its turn."""
        waiting = self._waiting
        if not waiting or self._turns >= _LOOK:
            self._look()
        while waiting:
            crowd = next(iter(waiting))
            guests = waiting.pop(crowd)
            guest = next(iter(guests))
            mask = guests.pop(guest)
            if guests:
                waiting[crowd] = guests
            if self._home(guest) is self._outside:  # neither gone nor in since
                self._turns += 1
                yield guest, mask

    def _look(self) -> None:
        self._turns = 0
        for key, mask in self._outside.select(0):
            self._waiting.setdefault(key.data.crowd, {}).setdefault(key.data, mask)

    def watch(self, watched: Watched, events: int, *, at_the_door: bool) -> None:
        """Watch for these events, 0 for none; where it is watched already it stays inside or at the door."""
        home = self._home(watched)
        if home is None:
            if events:
                (self._outside if at_the_door else self._inside).register(watched, events, watched)
        elif not events:
            home.unregister(watched)
        elif home.get_key(watched).events != events:
            home.modify(watched, events, watched)

    def let_in(self, watched: Watched) -> None:
        """It counts as one of those inside from now on."""
        if self._home(watched) is self._outside and self._outside is not self._inside:
            events = self._outside.unregister(watched).events
            self._inside.register(watched, events, watched)

    def _home(self, watched: Watched) -> selectors.BaseSelector | None:
        """The selector that watches it."""
        if watched.fileno() >= 0:
            for selector in (self._inside, self._outside):
                if watched in selector.get_map():
                    return selector
        return None

    def close(self) -> None:
        self._outside.close()
        self._inside.close()


G = TypeVar("G")

MOST = 4096
MOST_OF_A_HOST = 2048


class Lobby(Generic[G]):
    """Guests by their hosts; 0 for either number is no limit."""

    def __init__(self, most: int = MOST, most_of_a_host: int = MOST_OF_A_HOST) -> None:
        self._most = most
        self._most_of_a_host = most_of_a_host
        self._guests: dict[G, tuple[str, float]] = {}
        self._hosts: dict[str, dict[G, None]] = {}

    def __len__(self) -> int:
        return len(self._guests)

    def __contains__(self, guest: object) -> bool:
        return guest in self._guests

    def of_host(self, host: str) -> int:
        """How many of its connections wait here."""
        return len(self._hosts.get(host, ()))

    def turned_away(self, host: str) -> G | None | bool:
        """Who has to go if a guest of ``host`` is to come in: somebody, ``None`` if nobody, ``False``: the newcomer."""
        if self._most_of_a_host and self.of_host(host) >= self._most_of_a_host:
            return False
        if not self._most or len(self._guests) < self._most:
            return None
        fullest = max(self._hosts.values(), key=len)
        return next(iter(fullest))

    def enter(self, guest: G, host: str, now: float) -> None:
        self._guests[guest] = host, now
        self._hosts.setdefault(host, {})[guest] = None

    def leave(self, guest: G) -> None:
        """It has opened, or is gone; twice is silent."""
        found = self._guests.pop(guest, None)
        if found is not None:
            of_host = self._hosts[found[0]]
            del of_host[guest]
            if not of_host:
                del self._hosts[found[0]]

    def came_before(self, moment: float) -> Iterator[G]:
        """Those who have been here since ``moment`` or longer, the first first."""
        for guest, (_, entered) in list(self._guests.items()):
            if entered > moment:
                return
            yield guest
