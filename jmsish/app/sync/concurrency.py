"""Thread primitives for the worker and template, with the same interface as ``jmsish.app.aio.concurrency``.

Names are looked up in ``threading`` and ``time`` on use, so that gevent can patch them after this import.
"""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context
from types import TracebackType

from jmsish._util.time import monotonic
from jmsish.app import call_hook
from jmsish.app.context import ListenerContext
from jmsish.app.middleware import Pipeline, thread_traceback
from jmsish.drivers.threads import release
from jmsish.drivers.waiting import acquire_lock, join_thread


def sleep(seconds: float) -> None:
    time.sleep(seconds)


class Event:
    """An event whose ``wait`` accepts any timeout, and which Ctrl-C ends on Windows too.

    Unlike that of ``threading.Event``, its ``set`` takes no lock, so a finalizer can call it in a waiting thread.
    """

    def __init__(self) -> None:
        self._is_set = False
        self._signal = threading.Lock()
        self._signal.acquire()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        release(self._signal)

    def wait(self, timeout: float | None = None) -> bool:
        try:
            if not self._is_set:
                acquire_lock(self._signal, timeout and max(timeout, 0))
        finally:
            if self._is_set:
                release(self._signal)  # for the next waiter
        return self._is_set


class Semaphore:
    """A first-come, first-served semaphore. With ``threading.Semaphore``, busy threads can starve waiting ones.

    A finalizer can call ``release`` in a thread that holds the lock. So no call or allocation separates a test from
    the change that depends on it.
    """

    def __init__(self, value: int) -> None:
        self._value = value
        self._lock = threading.RLock()
        self._waiters: deque[Event] = deque()

    def acquire(self, timeout: float) -> bool:
        with self._lock:
            if not self._value:
                waiter = Event()
            if self._value:  # tested again, because a finalizer may have released a permit
                self._value -= 1
                return True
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
                with suppress(ValueError):  # a finalizer has just given it a permit
                    self._waiters.remove(waiter)
            return waiter.is_set()

    def release(self) -> None:
        with self._lock:
            if self._waiters:
                self._waiters.popleft().set()
            else:
                self._value += 1


class Lock:
    """A lock that goes to whichever thread runs first, which saves a thread switch for each use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._turnstile = threading.Lock()  # prevents a lock convoy, as in ThreadedDriver.lock
        self.release = self._lock.release

    def acquire(self, timeout: float | None = None) -> bool:
        if self._lock.acquire(False):
            return True
        deadline = None if timeout is None else monotonic() + timeout
        if not acquire_lock(self._turnstile, timeout):
            return False
        try:
            return acquire_lock(self._lock, None if deadline is None else max(deadline - monotonic(), 0))
        finally:
            self._turnstile.release()


class Task:
    """Runs a function in a daemon thread."""

    def __init__(self, function: Callable[[], None], name: str) -> None:
        self._thread = threading.Thread(target=function, name=name, daemon=True)
        self._thread.start()

    def done(self) -> bool:
        return not self._thread.is_alive()

    def join(self, timeout: float | None = None) -> None:
        join_thread(self._thread, timeout)


def shield(*, only_if_cancelled: bool = False) -> AbstractContextManager[object]:
    """Do nothing: a thread cannot be cancelled."""
    return nullcontext()


Scope = int
"""The ID of the process within which a connection can be shared."""

current_scope = os.getpid


def has_ended(scope: Scope) -> bool:
    """Return whether a scope's connections are unusable, because this is a forked child."""
    return scope != os.getpid()


def check_code(name: str, is_async: bool) -> None:
    if is_async:
        raise TypeError(f"{name} is async: use a plain function, or jmsish.aio.Worker")


def call_observer(variables: Context, observer: Callable[..., object], *arguments: object) -> None:
    variables.run(observer, *arguments)


def call_in[T](variables: Context, function: Callable[..., T], *arguments: object) -> T:
    return variables.run(function, *arguments)


class HandlerRunner:
    """Calls a unit's handlers directly, in the caller's thread."""

    def __init__(self, pipelines: Sequence[Pipeline], name: str) -> None:
        self._thread = threading.get_ident()

    def call(self, pipeline: Pipeline, context: ListenerContext, variables: Context) -> object:
        with call_hook.around(pipeline.handler, context, self.traceback):
            result = variables.run(pipeline.call_plain, context)
        return None if result is None else pipeline.check_result(result)

    def traceback(self) -> TracebackType | None:
        """Return the stack of the running handler."""
        return thread_traceback(self._thread)

    def close(self) -> None:
        """Do nothing: only the asyncio version owns a thread."""
