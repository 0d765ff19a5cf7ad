"""Wakes the relays of this process when a transaction with outbox rows commits. Other processes rely on polling."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable

from jmsish._util.time import monotonic

_MIN_CHECK_SECONDS = 0.0005
_MAX_COMMITS = 100

_registered: set[Wakeup] = set()


class Wakeup:
    """Lets a relay sleep until there is work."""

    def __init__(self, outbox: str) -> None:
        self.outbox = outbox
        self._event = threading.Event()
        self._is_woken = False
        self._commits: deque[Callable[[], bool]] = deque(maxlen=_MAX_COMMITS)

    def register(self) -> None:
        _registered.add(self)

    def unregister(self) -> None:
        _registered.discard(self)

    def wake(self, has_finished: Callable[[], bool] | None = None) -> None:
        """End the wait now, or once ``has_finished`` returns true."""
        if has_finished is None:
            self._is_woken = True
        else:
            self._commits.append(has_finished)
        self._event.set()

    def wait(self, seconds: float) -> bool:
        """Wait for up to ``seconds``, and return whether the relay was woken, then or since the last wait."""
        deadline, pause = monotonic() + seconds, _MIN_CHECK_SECONDS
        while True:
            self._event.clear()
            if self._remove_finished() or self._is_woken:
                self._is_woken = False
                return True
            remaining = min(deadline - monotonic(), threading.TIMEOUT_MAX)
            if remaining <= 0:
                return False
            is_interrupted = self._event.wait(min(remaining, pause) if self._commits else remaining)
            pause = _MIN_CHECK_SECONDS if is_interrupted else 1.25 * pause

    def _remove_finished(self) -> bool:
        commits = [self._commits.popleft() for _ in range(len(self._commits))]
        unfinished = [has_finished for has_finished in commits if not has_finished()]
        self._commits.extend(unfinished)
        return len(unfinished) < len(commits)


def has_relays() -> bool:
    """Return whether a relay runs in this process. If not, a transaction need not watch for its commit."""
    return bool(_registered)


def wake_relays(outbox: str, has_finished: Callable[[], bool] | None = None) -> None:
    """Wake the relays of the outbox with this name.

    Args:
        outbox: The ``name`` of the outbox's storage.
        has_finished: For a commit that has only begun, returns whether it has ended. The relay's thread calls it.
    """
    for wakeup in list(_registered):
        if wakeup.outbox == outbox:
            wakeup.wake(has_finished)


if hasattr(os, "register_at_fork"):  # a child has none of the relays' threads
    os.register_at_fork(after_in_child=_registered.clear)
