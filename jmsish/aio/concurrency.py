"""asyncio primitives for the worker and template, with the same interface as ``jmsish.sync.concurrency``."""

from __future__ import annotations

import asyncio
import inspect
import os
from asyncio import sleep as sleep
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any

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


Scope = tuple[int, asyncio.AbstractEventLoop]
"""The process and event loop within which a connection can be shared."""


def current_scope() -> Scope:
    return os.getpid(), asyncio.get_running_loop()


def has_ended(scope: Scope) -> bool:
    """Return whether a scope's connections are unusable, because this is a forked child or the loop is closed."""
    pid, loop = scope
    return pid != os.getpid() or loop.is_closed()


def check_handler(handler: Handler) -> None:
    """Do nothing: unlike the threaded worker, this one accepts both plain and async functions."""


class HandlerRunner:
    """Calls a worker's handler, one call at a time.

    A plain function runs in a thread, so that it cannot block the event loop.
    """

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        if not handler.is_async:
            # Not an executor: the default one has few threads, and any executor makes Ctrl-C wait for the handler.
            Thread(target=self._run_calls, name=f"jmsish {handler.name}", daemon=True).start()

    async def call(self, body: object, context: ListenerContext) -> object:
        handler = self._handler
        try:
            if handler.is_async:
                result = handler.call(body, context)
            else:
                future: Future[object] = Future()
                self._calls.put(partial(copy_context().run, self._call_in_thread, future, body, context))
                result = await asyncio.wrap_future(future)
            while result is not None and inspect.isawaitable(result):
                result = await result
        except asyncio.CancelledError as error:
            cancelling = getattr(asyncio.current_task(), "cancelling", None)  # Python 3.11 and later
            if cancelling is None or cancelling():
                raise
            raise RuntimeError(f"handler {handler.name} awaited a cancelled task or future") from error
        return result

    def _run_calls(self) -> None:
        while call := self._calls.get():
            call()

    def _call_in_thread(self, future: Future[object], body: object, context: ListenerContext) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            try:
                future.set_result(self._handler.call(body, context))
            except StopIteration as error:  # an asyncio future cannot hold it, and would never complete
                raise RuntimeError(f"handler {self._handler.name} raised StopIteration") from error
        except BaseException as error:
            future.set_exception(error)

    def close(self) -> None:
        self._calls.put(None)
