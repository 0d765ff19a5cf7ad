"""Turns SIGTERM and SIGINT into a request to stop a worker."""

from __future__ import annotations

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
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._restore()

    def _on_signal(self, number: int, frame: object) -> None:
        # Only set a flag: the interrupted code may hold any lock.
        self.received = True
        self._restore()

    def _restore(self) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
