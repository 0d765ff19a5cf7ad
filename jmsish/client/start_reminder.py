"""Warns of a forgotten `Connection.start`, which JMS otherwise answers with silence (JMS 3.1, 6.1.4)."""

from __future__ import annotations

import logging

_log = logging.getLogger("jmsish.client")

# Setting the listeners first and then starting is the usual order, so a short wait is no mistake.
GRACE_SECONDS = 5.0


class StartReminder:
    """Logs at most one warning, for a connection that has never been started."""

    def __init__(self) -> None:
        self._has_warned = False
        self._waiting_since: float | None = None

    def tick(self, now: float, has_waiting_consumer: bool) -> None:
        """Warn if a listener or a receive has waited for the grace period."""
        if not has_waiting_consumer:
            self._waiting_since = None
        elif self._waiting_since is None:
            self._waiting_since = now
        elif now - self._waiting_since >= GRACE_SECONDS:
            self.warn()

    def warn(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "a consumer gets no messages, because its connection was never started: call connection.start()"
            )
