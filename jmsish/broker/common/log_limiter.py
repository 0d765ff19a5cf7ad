"""Limit the rate and length of log records that a peer can trigger.

A peer can repeat a refused request at any rate, with names of any length. That must not fill the disk or drown out
records about other peers.
"""

from __future__ import annotations

from typing import Final

MAX_RECORDS: Final = 100
"""How many records of one category are logged per `WINDOW_SECONDS`."""
WINDOW_SECONDS: Final = 60.0
MAX_LOGGED_CHARS: Final = 300


def shortened(text: str) -> str:
    """Truncate text supplied by a peer to a length suitable for the log."""
    return text if len(text) <= MAX_LOGGED_CHARS else f"{text[:MAX_LOGGED_CHARS]}…"


class _Window:
    __slots__ = ("logged", "start", "suppressed")

    def __init__(self, now: float) -> None:
        self.start = now
        self.logged = self.suppressed = 0


class LogRateLimiter:
    """Rate-limits log records by category and counts those it suppresses."""

    def __init__(self) -> None:
        self._windows: dict[str, _Window] = {}

    def admit(self, category: str, now: float) -> str | None:
        """Return None if a log record must be suppressed, otherwise the text to append to it.

        The text reports how many records of the category were suppressed since the last one logged, and is empty if
        none were.
        """
        window = self._windows.get(category)
        if window is None:
            window = self._windows[category] = _Window(now)
        if not 0 <= now - window.start < WINDOW_SECONDS:
            window.start, window.logged = now, 0
        if window.logged >= MAX_RECORDS:
            window.suppressed += 1
            return None
        window.logged += 1
        suppressed, window.suppressed = window.suppressed, 0
        return f" ({suppressed} similar records suppressed)" if suppressed else ""
