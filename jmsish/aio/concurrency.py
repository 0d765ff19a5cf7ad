"""asyncio primitives for the worker and template, with the same interface as ``jmsish.sync.concurrency``."""

from __future__ import annotations

import asyncio
import inspect
import os
from asyncio import sleep as sleep
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple

from jmsish.app.context import ListenerContext
from jmsish.app.handlers import Handler
from jmsish.drivers.client.aio_timeouts import wait_for


class Event:
    """An event whose ``wait`` has a timeout."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    async def wait(self, timeout: float | None = None) -> bool:
        with suppress(asyncio.TimeoutError):
            await wait_for(self._event.wait(), timeout)
        return self.is_set()


class Semaphore:
    """A first-come, first-served semaphore whose ``acquire`` has a timeout."""

    def __init__(self, value: int) -> None:
        self._value = value
        self._waiters: deque[asyncio.Future[None]] = deque()

    async def acquire(self, timeout: float) -> bool:
        if self._value:
            self._value -= 1
            return True
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await asyncio.wait([waiter], timeout=timeout)
        except asyncio.CancelledError:
            if waiter.done():  # the permit arrived together with the cancellation
                self.release()
            raise
        finally:
            if not waiter.done():
                self._waiters.remove(waiter)
        return waiter.done()

    def release(self) -> None:
        if self._waiters:
            self._waiters.popleft().set_result(None)
        else:
            self._value += 1


class Task:
    """Runs a coroutine function in the background."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        self._task = asyncio.create_task(function(), name=name)

    def done(self) -> bool:
        return self._task.done()

    async def join(self, timeout: float | None = None) -> None:
        await asyncio.wait([self._task], timeout=timeout)


class Scope(NamedTuple):
    """The process and event loop within which a connection can be shared."""

    pid: int
    loop: asyncio.AbstractEventLoop

    def has_ended(self) -> bool:
        return self.pid != os.getpid() or self.loop.is_closed()


def current_scope() -> Scope:
    return Scope(os.getpid(), asyncio.get_running_loop())


def check_handler(handler: Handler) -> None:
    """Accept both plain and async functions."""


async def call_handler(handler: Handler, body: object, context: ListenerContext) -> object:
    """Call a handler. A plain function runs in a thread, so that it cannot block the event loop."""
    try:
        if handler.is_async:
            result = handler.call(body, context)
        else:
            result = await asyncio.to_thread(_call_in_thread, handler, body, context)
        while inspect.isawaitable(result):
            result = await result
    except asyncio.CancelledError as error:
        cancelling = getattr(asyncio.current_task(), "cancelling", None)  # Python 3.11 and later
        if cancelling is None or cancelling():
            raise
        raise RuntimeError(f"handler {handler.name} awaited a cancelled task or future") from error
    return result


def _call_in_thread(handler: Handler, body: object, context: ListenerContext) -> object:
    try:
        return handler.call(body, context)
    except StopIteration as error:  # an asyncio future cannot hold it, and would never complete
        raise RuntimeError(f"handler {handler.name} raised StopIteration") from error
