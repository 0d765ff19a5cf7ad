"""Tells the test's own thread or task from those of the application."""

from __future__ import annotations

import asyncio
import threading
from contextvars import ContextVar
from typing import Any, NamedTuple

from jmsish._util.time import monotonic
from jmsish.aio.session_guard import current_task


class Caller(NamedTuple):
    """A task, or a thread outside any task."""

    thread: threading.Thread
    task: asyncio.Task[Any] | None

    @property
    def is_alive(self) -> bool:
        return self.thread.is_alive() if self.task is None else not self.task.done()

    @property
    def stopped_loop(self) -> asyncio.AbstractEventLoop | None:
        """The task's event loop, if that is not running."""
        return None if self.task is None or self.task.get_loop().is_running() else self.task.get_loop()

    def __str__(self) -> str:
        return f"the thread {self.thread.name!r}" if self.task is None else f"the task {self.task.get_name()!r}"


last_receiver: ContextVar[Caller | None] = ContextVar("jmsish_last_receiver", default=None)
"""The current task, or else the nearest of those that led to its creation, if that has used a consumer."""


def find_caller() -> Caller:
    return Caller(threading.current_thread(), current_task())


class OwnCallers:
    """The threads and tasks that belong to the test: those that create the harness, start parts, send or wait."""

    def __init__(self) -> None:
        self._callers: set[Caller | None] = {find_caller()}
        self._blocked_thread: threading.Thread | None = None
        self.is_waiting = False
        self.wait_started = 0.0
        """The real time at which the test last called ``wait_until_idle`` or ``advance``."""
        self.function_name: str | None = None
        """The qualified name of a pytest test, whose task may receive before it has called the harness."""

    def __contains__(self, caller: Caller) -> bool:
        name = None if caller.task is None else getattr(caller.task.get_coro(), "__qualname__", None)
        return caller in self._callers or (name is not None and name == self.function_name)

    def add_current(self) -> None:
        # The test may have moved this call into a new task, with gather() or shield().
        self._callers |= {find_caller(), last_receiver.get()}

    def add_waiter(self, is_blocking: bool) -> None:
        self.add_current()
        self._callers.add(Caller(threading.current_thread(), None))  # a fixture may have run outside the event loop
        self._blocked_thread = threading.current_thread() if is_blocking else None
        self.wait_started = monotonic()

    def can_wait_for(self, caller: Caller) -> bool:
        """Return whether a caller is the application's, and can go on while the test waits."""
        return caller not in self and caller.thread is not self._blocked_thread and caller.stopped_loop is None
