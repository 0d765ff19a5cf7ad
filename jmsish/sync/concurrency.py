"""Thread primitives for the worker and template, with the same interface as ``jmsish.aio.concurrency``.

Names are looked up in ``threading`` and ``time`` on use, so that gevent can patch them after this import.
"""

from __future__ import annotations

import inspect
import os
import threading
import time
from collections import deque
from collections.abc import Callable

from jmsish.app.context import COMPLETED, ListenerContext
from jmsish.app.handlers import Handler


def sleep(seconds: float) -> None:
    time.sleep(seconds)


class Event:
    """An event whose ``wait`` also accepts a timeout above ``threading.TIMEOUT_MAX``."""

    def __init__(self) -> None:
        self._event = threading.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    def wait(self, timeout: float | None = None) -> bool:
        return self._event.wait(timeout and min(timeout, threading.TIMEOUT_MAX))


class Semaphore:
    """A first-come, first-served semaphore. With ``threading.Semaphore``, busy threads can starve waiting ones."""

    def __init__(self, value: int) -> None:
        self._value = value
        self._lock = threading.Lock()
        self._waiters: deque[Event] = deque()

    def acquire(self, timeout: float) -> bool:
        with self._lock:
            if self._value:
                self._value -= 1
                return True
            waiter = Event()
            self._waiters.append(waiter)
        try:
            waiter.wait(timeout)
        except BaseException:
            if self._stop_waiting(waiter):
                self.release()
            raise
        return self._stop_waiting(waiter)

    def _stop_waiting(self, waiter: Event) -> bool:
        """Leave the queue, and return whether the waiter was given a permit."""
        with self._lock:
            if not waiter.is_set():
                self._waiters.remove(waiter)
            return waiter.is_set()

    def release(self) -> None:
        with self._lock:
            if self._waiters:
                self._waiters.popleft().set()
            else:
                self._value += 1


class Task:
    """Runs a function in a daemon thread."""

    def __init__(self, function: Callable[[], None], name: str) -> None:
        self._thread = threading.Thread(target=function, name=name, daemon=True)
        self._thread.start()

    def done(self) -> bool:
        return not self._thread.is_alive()

    def join(self, timeout: float | None = None) -> None:
        self._thread.join(timeout and min(timeout, threading.TIMEOUT_MAX))


Scope = int
"""The ID of the process within which a connection can be shared."""

current_scope = os.getpid


def has_ended(scope: Scope) -> bool:
    """Return whether a scope's connections are unusable, because this is a forked child."""
    return scope != os.getpid()


def check_handler(handler: Handler) -> None:
    if handler.is_async:
        raise TypeError(f"handler {handler.name} is async: use a plain function, or jmsish.aio.Worker")


class HandlerRunner:
    """Calls a worker's handler directly, in the caller's thread."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler

    def call(self, body: object, context: ListenerContext) -> object:
        result = self._handler.call(body, context)
        if result is None or result is COMPLETED:  # the result of context.send() is not a reply
            return None
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"handler {self._handler.name} returned a coroutine: use jmsish.aio.Worker")
        return result

    def close(self) -> None:
        """Do nothing: only the asyncio version owns a thread."""
