# Generated from jmsish/aio/worker/isolation.py by python -m tests.support.generate_sync. Do not edit.
"""Keeps a worker from holding two suspects at once, since a crash would count against both."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from time import monotonic

from jmsish.sync.concurrency import Semaphore

_CHECK_SECONDS = 0.5


class IsolationLock:
    """The right to ask for a suspect and to handle it, for the units of all listeners.

    Args:
        timeout: Seconds after which a holder that is paused or hung no longer delays the others.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._lock = Semaphore(1)

    def try_acquire(self, scope: ExitStack) -> bool:
        """Take the lock until ``scope`` ends, if it is free."""
        return self._acquire(self._lock, scope, 0)

    def acquire(self, scope: ExitStack, check: Callable[[], None]) -> None:
        """Take the lock until ``scope`` ends, or go on without it after the timeout. ``check`` can raise to give up."""
        lock, deadline = self._lock, monotonic() + self._timeout
        while not self._acquire(lock, scope, min(self._timeout, _CHECK_SECONDS)):
            check()
            if monotonic() >= deadline:
                if lock is self._lock:
                    self._lock = Semaphore(1)  # the old one stays with its holder, which delays the others only once
                return
        check()

    @staticmethod
    def _acquire(lock: Semaphore, scope: ExitStack, timeout: float) -> bool:
        if is_acquired := lock.acquire(timeout):
            scope.callback(lock.release)
        return is_acquired
