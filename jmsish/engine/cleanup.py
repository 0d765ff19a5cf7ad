"""Frees closed links and sessions without waiting for the cyclic garbage collector.

Links and sessions form reference cycles with their owners, the broker objects that use them. The cycles are broken only
after a whole batch of engine events has been handled, because a later event in the batch may still refer to a closed
link or session. A detached link is kept while the peer can still settle its deliveries.
"""

from __future__ import annotations

from collections.abc import Iterable

lazy from jmsish.engine.connection import Engine
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link
lazy from jmsish.engine.session import EngineSession


class DeferredCleanup:
    """The closed links and sessions of one connection that have not been freed yet."""

    __slots__ = ("_free_at", "_links", "_sessions")

    def __init__(self) -> None:
        self._links: list[Link] = []
        self._sessions: list[EngineSession] = []
        self._free_at = 1

    def __bool__(self) -> bool:
        return bool(self._links or self._sessions)

    def detached(self, link: Link) -> None:
        """Schedule a detached link for cleanup."""
        self._links.append(link)

    def ended(self, session: EngineSession) -> None:
        """Schedule an ended session for cleanup."""
        self._sessions.append(session)

    def batch_done(self, still_sending: Iterable[Delivery]) -> None:
        """Free ended sessions and detached links after a batch of events, except the links of ``still_sending``."""
        for session in self._sessions:
            session.dispose()
        self._sessions.clear()
        if len(self._links) >= self._free_at:
            needed = {delivery.link for delivery in still_sending}
            needed.update(link for link in self._links if not link.local_closed)  # Our detach is not sent yet.
            self._free_unneeded(needed)
            # Look again only when the list has grown by half, which keeps the amortized cost per link constant.
            self._free_at = 1 + len(self._links) * 3 // 2

    def _free_unneeded(self, needed: set[Link]) -> None:
        for session in {link.session for link in self._links}:
            needed.update(delivery.link for delivery in session.outgoing.values())
        for link in self._links:
            if link not in needed:
                link.dispose()
        self._links = [link for link in self._links if link in needed]

    def connection_closed(self, engine: Engine) -> None:
        """Free everything after the connection has closed and its deliveries were released."""
        self.batch_done(())
        for link in self._links:
            link.dispose()
        self._links.clear()
        engine.dispose()
