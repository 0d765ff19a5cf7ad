"""Runs completion, exception and event callbacks one at a time, in order, with no lock held."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from jmsish.drivers.reentry import HOLDING_LOCK, thread_states
from jmsish.drivers.threads import Mailbox, log_exception, start_daemon
from jmsish.drivers.waiting import wait_interruptibly

log = logging.getLogger("jmsish.client")

Call = tuple[Callable[..., Any], tuple[Any, ...]]


def user_callback(call: Any) -> Any:
    """Return the application's callback if ``call`` wraps one, as ``Completion.run`` does. For logging."""
    return getattr(getattr(call, "__self__", None), "callback", call)


def reject_coroutine(result: object) -> None:
    """Raise ``TypeError`` if a callback returned a coroutine, because the work in it has not been done."""
    if result is not None and isinstance(result, Coroutine):
        result.close()
        raise TypeError(f"the callback returned {result!r} without awaiting it; await it in a jmsish.aio callback")


class CallbackThread:
    """The callback thread of one connection, started on first use. After ``end``, it runs only while it has work."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._calls: Mailbox[list[Call] | threading.Event] = Mailbox()
        self.unfinished: deque[Call] = deque()
        """The running callback, and those that are queued."""
        self._lock = threading.Lock()  # keeps work from being queued just as the thread exits
        self._is_ending = False
        self._thread: threading.Thread | None = None
        self._calling: Callable[..., Any] | None = None
        self._waiters: dict[threading.Event, Callable[[], bool]] = {}

    @property
    def calling(self) -> Callable[..., Any] | None:
        """The running callback if the caller is inside it, otherwise None."""
        return self._calling if self._calling is not None and threading.current_thread() is self._thread else None

    @property
    def is_started(self) -> bool:
        return self._thread is not None

    def take(self, calls: list[Call]) -> None:
        """Move ``calls`` to the queue, leaving the list empty. Requires the connection lock."""
        with self._lock:
            if self._thread is None:
                self._thread = start_daemon(log, self._run, self._name)
                if self._thread is None:
                    return  # leave them in the list for the next attempt
            self.unfinished.extend(calls)
            self._calls.put(calls.copy())
        calls.clear()

    def finish(self, timeout: float | None, is_pending: Callable[[], bool] | None = None) -> None:
        """Wait for the callbacks queued so far, but only while ``is_pending()``. Inside a callback, return at once."""
        thread = self._thread
        if thread is None or threading.current_thread() is thread or not thread.is_alive():
            return  # this includes a forked child, which has no such thread
        returned = threading.Event()
        with self._lock:
            if self._thread is None:
                return
            self._calls.put(returned)
        try:
            # Register, then check. The callback thread does the reverse, so no wake-up is lost.
            if is_pending is not None:
                self._waiters[returned] = is_pending
            if is_pending is None or is_pending():
                wait_interruptibly(returned.wait, timeout)
        finally:
            self._waiters.pop(returned, None)

    def end(self) -> None:
        """Let the thread exit after the queued callbacks. Does not block."""
        self._is_ending = True
        self._calls.put([])

    def _run(self) -> None:
        while True:
            self._run_batch(self._calls.get())
            if self._is_ending and self._exit_if_idle():
                return

    def _exit_if_idle(self) -> bool:
        state = thread_states().current
        try:
            state.duty = HOLDING_LOCK
            with self._lock:
                if self._calls.empty():
                    self._thread = None
                return self._thread is None
        finally:
            state.duty = None

    def _run_batch(self, batch: list[Call] | threading.Event) -> None:
        if isinstance(batch, threading.Event):
            batch.set()
            return
        for function, args in batch:
            self._calling = function
            try:
                if (result := function(*args)) is not None:
                    reject_coroutine(result)
            except BaseException:  # even SystemExit must not stop later callbacks
                log_exception(log, "an application callback failed: %r", user_callback(function))
            finally:
                self._calling = None
                self.unfinished.popleft()
            if self._waiters:
                self._wake_waiters()

    def _wake_waiters(self) -> None:
        for returned, is_pending in dict(self._waiters).items():
            if not is_pending():
                returned.set()
