"""Warns of the sends that a worker or a relay drops because they match none of an exchange's bindings."""

from __future__ import annotations

import logging
import threading
from collections import Counter

from jmsish._util.time import monotonic
from jmsish.destination import Destination

_log = logging.getLogger("jmsish.app")

REPORT_SECONDS = 60.0
"""The shortest time between two warnings about one sender."""
_MAX_DESTINATIONS = 5  # every message may have a routing key of its own


class UnroutedSends:
    """Counts the dropped sends of a listener or a relay. Its methods are safe from any thread.

    The first drop is logged at once. The owner calls ``report`` regularly and when it stops, so that the last drops of
    a burst are logged too.
    """

    def __init__(self, sender: str) -> None:
        self._sender = sender
        self._lock = threading.Lock()
        self._unreported: Counter[str] = Counter()
        self._total = 0
        self._report_at = float("-inf")

    def record(self, destination: Destination) -> None:
        """Count a send for which ``is_unheard`` holds. A topic without subscribers is normal, and does not count."""
        if destination.is_topic:
            return
        with self._lock:
            is_listed = destination.name in self._unreported or len(self._unreported) < _MAX_DESTINATIONS
            self._unreported[destination.name if is_listed else "other destinations"] += 1
            self._total += 1
        self.report()

    def report(self, is_final: bool = False) -> None:
        """Log the drops since the last warning, if ``REPORT_SECONDS`` have passed or the sender has stopped."""
        with self._lock:
            if not self._unreported or not (is_final or monotonic() >= self._report_at):
                return
            counts, self._unreported, total = self._unreported, Counter(), self._total
            self._report_at = monotonic() + REPORT_SECONDS
        text = (
            "%s dropped %d message(s) that matched no binding (%s), and %d since its start: bind a queue or set an "
            "alternate exchange, or send to a Topic if such messages need no receiver"
        )
        destinations = ", ".join(f"{count} for {name}" for name, count in counts.items())
        _log.warning(text, self._sender, counts.total(), destinations, total)
