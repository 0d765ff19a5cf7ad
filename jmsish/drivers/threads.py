"""Waking a thread that waits for sockets: a pair of sockets, one to write a byte to, one to wait for.

Telling of a fault, and of threads that cannot begin: neither ends what has to go on.

Looking again before falling asleep.

A peer nearby answers a small question in less time than it takes to fall asleep and be woken (some 20 µs each, more on
an idle virtual machine).  So who waits looks again for a moment first, as long as that has paid; where it has not, only
every sixteenth time, so that waiting for slower answers costs no CPU.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Any, Generic, TypeVar

T = TypeVar("T")

SPIN_SECONDS = 40e-6 if (os.cpu_count() or 1) > 1 else 0.0
"""Seconds: about what being put to sleep and woken costs. On a single processor the peer could not work meanwhile."""

RETRY_INTERVAL = 16


class SpinWait:
    """One waiter's memory of whether it paid."""

    __slots__ = ("_misses",)

    def __init__(self) -> None:
        self._misses = 0

    def poll(self, ready: Callable[[int], list[T]]) -> list[T]:
        """What `ready(0)` gives now or within a moment; empty when it is time to sleep."""
        events = ready(0)
        if events or (self._misses and self._misses % RETRY_INTERVAL):
            self._misses = 0 if events else self._misses + 1
            return events
        end = perf_counter() + SPIN_SECONDS
        while not events and perf_counter() < end:
            events = ready(0)
        self._misses = 0 if events else self._misses + 1
        return events


def log_exception(log: logging.Logger, text: str, *args: object) -> None:
    """Log the exception that is being handled. A handler of the program's that fails itself ends no thread of ours, and
    leaves nothing half done."""
    try:
        log.exception(text, *args)
    except Exception:
        pass  # there is nobody left to tell


def start_daemon(log: logging.Logger, target: Callable[..., object], name: str, *args: Any) -> threading.Thread | None:
    """A daemon thread that has begun; None, which is told, where the system has none left.

    Who needs it tries again when there is the next thing to do.
    """
    thread = threading.Thread(target=target, args=args, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError:
        log_exception(log, "the thread %r cannot begin, and is tried again", name)
        return None
    return thread


class Wakeup:
    """Readable from :meth:`set` until :meth:`clear`: a file descriptor to wait for beside others."""

    __slots__ = ("_reader", "_writer")

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)

    def fileno(self) -> int:
        return self._reader.fileno()

    @property
    def written(self) -> int:
        """The descriptor that is written to, for ``signal.set_wakeup_fd``."""
        return self._writer.fileno()

    def readable(self) -> None:
        """For a selector that calls what it finds: it was set."""
        self.clear()

    def writable(self) -> None:
        """Never waited for."""

    def set(self) -> None:
        try:
            self._writer.send(b"\0")
        except BlockingIOError:
            pass  # full of wake-ups that nobody has cleared yet: it is readable
        except OSError:
            pass  # closed: nobody waits any more

    def clear(self) -> None:
        try:
            while len(self._reader.recv(4096)) == 4096:
                pass
        except OSError:
            pass  # nothing there, or closed

    def close(self) -> None:
        self._reader.close()
        self._writer.close()


def release(signal: threading.Lock) -> None:
    """Release a lock that is used as a signal. Does nothing if it is already released."""
    try:
        signal.release()
    except RuntimeError:
        pass


class Mailbox(Generic[T]):
    """An unbounded queue with one reader. ``put`` never blocks, so finalizers may call it.

    ``queue.SimpleQueue`` offers the same, but eventlet does not patch it and its ``get`` would block all green threads.
    """

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._signal = threading.Lock()

    def put(self, item: T) -> None:
        self._items.append(item)
        if self._signal.locked():
            release(self._signal)

    def get(self) -> T:
        while not self._items:
            self._signal.acquire()
        return self._items.popleft()

    def empty(self) -> bool:
        return not self._items
