"""Provoke races by switching threads very often and pausing at random around lock operations."""

from __future__ import annotations

import contextlib
import random
import sys
import threading
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import jmsish.drivers.client.threaded
import jmsish.drivers.transports.pipe
import jmsish.embedded.server.driver
import jmsish.sync.consumer
import jmsish.sync.listeners
import jmsish.sync.session_guard

PATCHED_MODULES: tuple[ModuleType, ...] = (
    jmsish.drivers.client.threaded,
    jmsish.drivers.transports.pipe,
    jmsish.embedded.server.driver,
    jmsish.sync.consumer,
    jmsish.sync.session_guard,
    jmsish.sync.listeners,
)


_NEVER = threading.Event()


class JitteryLock:
    """A lock that pauses at random before and after each operation."""

    def __init__(self, lock: Any, rng: random.Random) -> None:
        self._lock, self._rng = lock, rng

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def _pause(self) -> None:
        roll = self._rng.random()
        if roll < 0.05:
            _NEVER.wait(roll * 0.01)
        elif roll < 0.4:
            _NEVER.wait(1e-6)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        self._pause()
        taken: bool = self._lock.acquire(blocking, timeout)
        self._pause()
        return taken

    def release(self) -> None:
        self._pause()
        self._lock.release()
        self._pause()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *failure: Any) -> None:
        self.release()


class _Threading:
    """A stand-in for the threading module that creates jittery locks."""

    def __init__(self, rng: random.Random) -> None:
        self.Lock = lambda: JitteryLock(threading.Lock(), rng)
        self.RLock = lambda: JitteryLock(threading.RLock(), rng)

    def __getattr__(self, name: str) -> Any:
        return getattr(threading, name)


@contextlib.contextmanager
def lock_jitter(rng: random.Random) -> Iterator[None]:
    """Add jitter to the locks that jmsish creates inside the block."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    proxy = _Threading(random.Random(rng.random()))
    modules = [module for module in PATCHED_MODULES if getattr(module, "threading", None) is threading]
    for module in modules:
        module.threading = proxy  # type: ignore[attr-defined]
    try:
        yield
    finally:
        for module in modules:
            module.threading = threading  # type: ignore[attr-defined]
        sys.setswitchinterval(before)
