"""The routing table: which keys are reachable, through which neighbour, and in how many hops.

A *neighbour* is a directly connected router. A *key* is a string that names something reachable. Its first letter gives
its type: an address with a receiver, a link-route prefix, a broker connector, a router id, or a pair of neighbouring
routers.

The network is a tree, and routes are advertised with split horizon: a neighbour is sent every route except those
learned from it. A router id that arrives from two neighbours, or equals the local id, indicates a loop or a duplicate
id. :meth:`RoutingTable.learn` detects this before changing the table.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

ADDRESS: Final = "A"
PREFIX: Final = "L"
CONNECTOR: Final = "C"
ROUTER: Final = "R"
JOIN: Final = "J"
"""The key type for a connection between two routers, which is used only to display the topology.

The router that accepted the connection advertises the key.
"""

HOPS_LIMIT: Final = 1000
"""Hop counts from this value upwards are invalid."""

SEPARATOR: Final = "\n"
"""Separates the parts of a key. Router ids and connector names cannot contain it."""


def join_key(role: str, dialler: str, dialled: str) -> str:
    """Return the key for the connection that the router ``dialler`` opened to the router ``dialled``."""
    return f"{JOIN}{role}{SEPARATOR}{dialler}{SEPARATOR}{dialled}"


class RoutingLoopError(Exception):
    """A router is reachable by two routes: the network has a loop or a duplicate router id."""

    def __init__(self, router: str) -> None:
        super().__init__(router)
        self.router = router


class RoutingTable[Neighbour]:
    """This router's own (*local*) keys, those *learned* from neighbours, and the changes still to be advertised."""

    def __init__(self, router: str) -> None:
        self.router = router
        self._local: dict[str, int] = {ROUTER + router: 1}
        self._learned: dict[str, dict[Neighbour, int]] = {}
        self._advertised: dict[Neighbour, dict[str, int]] = {}
        self._pending: dict[Neighbour, dict[str, None]] = {}
        self._counts: dict[Neighbour, int] = {}
        """Number of keys learned from each neighbour."""

    # --- local keys

    def add_local(self, key: str) -> bool:
        """Count one more use of a local key, such as another receiver on an address. Return True for the first."""
        count = self._local[key] = self._local.get(key, 0) + 1
        if count == 1:
            self._changed(key)
        return count == 1

    def remove_local(self, key: str) -> bool:
        """Undo one :meth:`add_local`. Return True if that was the key's last use, which removes it."""
        count = self._local[key] - 1
        if count:
            self._local[key] = count
            return False
        del self._local[key]
        self._changed(key)
        return True

    # --- learned keys

    def add_neighbour(self, neighbour: Neighbour) -> None:
        """Add a neighbour and schedule the whole table to be advertised to it."""
        self._advertised[neighbour] = {}
        keys = (*self._local, *self._learned)
        # Router ids go first, so that the neighbour detects a loop before it uses any route.
        self._pending[neighbour] = dict.fromkeys(sorted(keys, key=lambda key: key[:1] != ROUTER))

    def learn(self, neighbour: Neighbour, add: Mapping[str, int], remove: Iterable[str]) -> list[str]:
        """Apply a neighbour's update and return the keys whose routes changed.

        Raises:
            RoutingLoopError: The update names this router or one known from another neighbour. Nothing is applied.
        """
        for key in add:
            if key[:1] == ROUTER and (
                key in self._local or any(other != neighbour for other in self._learned.get(key, ()))
            ):
                raise RoutingLoopError(key[1:])
        changed = []
        for key in remove:
            if self._unlearn(neighbour, key):
                changed.append(key)
        for key, hops in add.items():
            known = self._learned.setdefault(key, {})
            if neighbour not in known:
                self._counts[neighbour] = self._counts.get(neighbour, 0) + 1
            if known.get(neighbour) != hops:
                known[neighbour] = hops
                changed.append(key)
        for key in changed:
            self._changed(key)
        return changed

    def remove_neighbour(self, neighbour: Neighbour) -> list[str]:
        """Remove a neighbour and its routes, and return the keys whose routes changed."""
        self._advertised.pop(neighbour, None)
        self._pending.pop(neighbour, None)
        changed = [key for key in list(self._learned) if self._unlearn(neighbour, key)]
        self._counts.pop(neighbour, None)
        for key in changed:
            self._changed(key)
        return changed

    def _unlearn(self, neighbour: Neighbour, key: str) -> bool:
        known = self._learned.get(key)
        if known is None or known.pop(neighbour, None) is None:
            return False
        self._counts[neighbour] -= 1
        if not known:
            del self._learned[key]
        return True

    def count(self, neighbour: Neighbour) -> int:
        """Return the number of keys learned from a neighbour."""
        return self._counts.get(neighbour, 0)

    def _changed(self, key: str) -> None:
        for changes in self._pending.values():
            changes[key] = None

    # --- lookup

    def distance(self, key: str, exclude: Neighbour | None = None) -> int | None:
        """Return the lowest hop count (0 if local, None if unreachable), ignoring routes through ``exclude``."""
        if key in self._local:
            return 0
        return min((hops for hops, _ in self.routes(key, exclude)), default=None)

    def routes(self, key: str, exclude: Neighbour | None = None) -> Iterator[tuple[int, Neighbour]]:
        """Yield the hop count and neighbour of each route to a key."""
        for neighbour, hops in self._learned.get(key, {}).items():
            if neighbour is not exclude:
                yield hops + 1, neighbour

    def keys(self, key_type: str) -> dict[str, int]:
        """Return the lowest hop count of each key of one type, without the type letter."""
        found = {}
        for key in (*self._local, *self._learned):
            if key[:1] == key_type:
                distance = self.distance(key)
                assert distance is not None
                found[key[1:]] = distance
        return found

    def behind(self, neighbour: Neighbour, key_type: str) -> dict[str, int]:
        """Like :meth:`keys`, for the routes through one neighbour."""
        return {
            key[1:]: known[neighbour] + 1
            for key, known in self._learned.items()
            if key[:1] == key_type and neighbour in known
        }

    # --- advertising

    def take_changes(self, neighbour: Neighbour, limit: int) -> tuple[dict[str, int], list[str]]:
        """Take up to ``limit`` pending changes for a neighbour: added keys with hop counts, and removed keys."""
        advertised, waiting = self._advertised[neighbour], self._pending[neighbour]
        changes = list(islice(waiting, limit))
        add: dict[str, int] = {}
        remove = []
        for key in changes:
            del waiting[key]
            hops = self.distance(key, neighbour)
            if hops is not None:
                hops = min(hops, HOPS_LIMIT - 1)  # A higher count would make the next router reject the update.
            if hops is None:
                if advertised.pop(key, None) is not None:
                    remove.append(key)
            elif advertised.get(key) != hops:
                advertised[key] = add[key] = hops
        return add, remove

    def has_changes(self, neighbour: Neighbour) -> bool:
        """Return whether changes are pending for a neighbour."""
        return bool(self._pending.get(neighbour))
