"""A timer with one deadline, which can be moved earlier."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable

from jmsish._util.time import monotonic
from jmsish.drivers.reentry import SERVING_BROKER, thread_states
from jmsish.drivers.threads import log_exception, start_daemon

_log = logging.getLogger("jmsish.drivers")

# Some deadlines exceed threading.TIMEOUT_MAX.
_MAX_WAIT = 86400.0


class Alarm:
    """Calls a weakly held bound method at a deadline, in a daemon thread started on first use.

    If that thread dies, it passes the exception to ``on_death``, another weakly held method.

    The callback runs with no lock held, so ``set`` is safe under any lock. Methods use ``with self._lock`` rather than
    ``with self._changed``, because a ``KeyboardInterrupt`` inside ``Condition.__enter__`` could leave the lock held.
    """

    def __init__(
        self, callback: Callable[[], None], name: str, on_death: Callable[[BaseException], None] | None = None
    ) -> None:
        # The deadline, in time.monotonic seconds. Only the alarm's owner moves it earlier, so the owner may read it
        # without the lock.
        self.at = float("inf")
        self._callback = weakref.WeakMethod(callback)
        self._on_death = None if on_death is None else weakref.WeakMethod(on_death)
        self._name = name
        # Re-entrant, because garbage collection may run the owner's finalizer, which calls `stop`, in a thread that
        # already holds this lock.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._thread: threading.Thread | None = None
        self._wake: Callable[[], None] | None = None
        self._stopped = False

    def delegate(self, wake: Callable[[], None]) -> None:
        """Replace the alarm's thread with an event loop that calls ``take_due``.

        ``wake`` is called whenever the deadline moves earlier. It runs under locks and must not block.
        """
        with self._lock:
            self._wake = wake
            self._changed.notify()  # let the thread exit
            wake()

    def take_due(self) -> bool:
        """Return whether the deadline has passed, and clear it if so."""
        if self.at > monotonic():
            return False
        with self._lock:
            self.at = float("inf")
        return True

    def set(self, at: float) -> None:
        """Set the deadline unless an earlier one is set."""
        with self._lock:
            if self._stopped or at >= self.at:
                return
            self.at = at
            if self._wake is not None:
                self._wake()
            elif self._thread is None:
                self._thread = start_daemon(_log, self._run, self._name)
                if self._thread is None:
                    self.at = float("inf")
            else:
                self._changed.notify()

    def stop(self) -> None:
        """Disable the alarm and let its thread exit."""
        with self._lock:
            self._stopped = True
            self._wake = None  # it leads back to the owner, whose finalizer would then keep both alive for ever
            self._changed.notify()

    def disown(self) -> None:
        """Disable the alarm in a forked child, replacing the inherited lock."""
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._stopped = True
        self._thread = None

    def join(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds for the thread to exit."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout)

    def _run(self) -> None:
        thread_states().current.duty = SERVING_BROKER
        try:
            self._loop()
        except BaseException as error:
            on_death = None if self._on_death is None else self._on_death()
            if on_death is None:
                raise
            on_death(error)

    def _loop(self) -> None:
        while self._wait():
            callback = self._callback()
            if callback is None:
                return
            try:
                callback()
            except Exception:
                log_exception(_log, "%s failed", self._name)
            del callback  # do not keep the owner alive while waiting

    def _wait(self) -> bool:
        """Wait for the deadline. Return False if the thread should exit instead."""
        with self._lock:
            while not self._stopped and self._wake is None:
                remaining = self.at - monotonic()
                if remaining <= 0:
                    self.at = float("inf")
                    return True
                self._changed.wait(min(remaining, _MAX_WAIT))
            return False
