"""Turns a stop signal into a request to stop every worker and relay that is running in the process."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from jmsish._util.process import in_child


def find_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this platform has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


# On Windows, Ctrl-Break is the only way to ask one process to stop.
STOP_SIGNALS = find_signals("SIGTERM", "SIGINT", "SIGBREAK")

_active: list[StopSignals] = []
_previous: dict[int, Any] = {}
"""The signal handlers that ``_on_signal`` has replaced. Only the main thread changes this."""
_has_signal = False
"""Whether a stop signal has arrived since our handlers were last installed."""


class StopSignals:
    """Records the first stop signal within a ``with`` block. A second signal has its usual effect.

    Signals are handled while any such block is open in the main thread. A signal reaches the main thread's blocks at
    once, and those of other threads when these have ended: the main thread's handlers may need another thread's worker
    in order to finish.
    """

    def __init__(self) -> None:
        self.received = False
        self._stops_first = self._keeps_handlers = False

    def __enter__(self) -> StopSignals:
        global _has_signal
        self._stops_first = self._keeps_handlers = threading.current_thread() is threading.main_thread()
        _active.append(self)
        if not _previous:
            with suppress(ValueError):  # only the main thread can handle signals
                emulate_default_actions(STOP_SIGNALS)
                for number in STOP_SIGNALS:
                    _previous[number] = signal.signal(number, _on_signal)
                self._keeps_handlers, _has_signal = True, False  # with gevent, other threads get here too
        return self

    def __exit__(self, *exc_info: object) -> None:
        _active.remove(self)
        if self._keeps_handlers and not any(each._keeps_handlers for each in _active):
            _restore()
        if self.received and self._stops_first and not any(each._stops_first for each in _active):
            request_stop()


def request_stop() -> None:
    """Stop whatever a signal would stop now, without making the next signal the second. Safe in any thread."""
    blocks = list(_active)
    for each in [each for each in blocks if each._stops_first] or blocks:
        each.received = True  # only a flag: the interrupted code may hold any lock


def _on_signal(number: int, frame: object) -> None:
    global _has_signal
    _has_signal = True
    request_stop()
    _restore()


def _restore() -> None:
    while _previous:
        number, handler = _previous.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def emulate_default_actions(numbers: Iterable[int]) -> None:
    """Make signals without a handler end this process even as PID 1, for which Linux discards them (kill(2))."""
    if os.getpid() == 1:
        for number in numbers:
            if signal.getsignal(number) == signal.SIG_DFL:
                with suppress(ValueError):  # only the main thread can handle signals
                    signal.signal(number, exit_by_signal)


def exit_by_signal(number: int, frame: object = None) -> NoReturn:
    """End the process at once, as the signal's default action does."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # PID 1 survives the signal, and exits with the status that a shell would report


def is_handled(number: int) -> bool:
    """Return whether the application has installed a handler for a signal."""
    handler = signal.getsignal(number)
    return callable(handler) and handler not in (exit_by_signal, _on_signal, _on_hangup)


@contextmanager
def stop_on_hangup() -> Iterator[None]:
    """Treat SIGHUP as SIGTERM within the block, unless it is ignored or the application handles it."""
    previous = {}
    for number in find_signals("SIGHUP"):
        if signal.getsignal(number) in (signal.SIG_DFL, exit_by_signal):
            with suppress(ValueError):  # only the main thread can handle signals
                previous[number] = signal.signal(number, _on_hangup)
    try:
        yield
    finally:
        for number, handler in previous.items():
            if signal.getsignal(number) is _on_hangup:
                signal.signal(number, handler)


def _on_hangup(number: int, frame: object) -> None:
    # A hangup must never count as the second signal, which would end the process at once. A closing terminal sends
    # SIGHUP twice, and systemd can send it right after SIGTERM.
    if not _has_signal:
        signal.raise_signal(signal.SIGTERM)


in_child(_restore)  # a forked child runs no worker, so it would ignore the first signal
