"""Turns SIGTERM and SIGINT into a request to stop a worker."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from typing import Any


class StopSignals:
    """Records the first stop signal within a ``with`` block. A second signal has its usual effect."""

    def __init__(self) -> None:
        self.received = False
        self._previous: dict[int, Any] = {}

    def __enter__(self) -> StopSignals:
        with suppress(ValueError):  # only the main thread can handle signals
            for number in (signal.SIGTERM, signal.SIGINT):
                self._previous[number] = signal.signal(number, self._on_signal)
        _active.append(self)
        return self

    def __exit__(self, *exc_info: object) -> None:
        _active.remove(self)
        self._restore()

    def _on_signal(self, number: int, frame: object) -> None:
        # Only set a flag: the interrupted code may hold any lock.
        self.received = True
        self._restore()

    def _restore(self) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _restore_in_child() -> None:
    """Give a forked child the usual handlers. It runs no worker, so it would otherwise ignore the first signal."""
    for signals in reversed(_active):
        signals._restore()


_active: list[StopSignals] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restore_in_child)
