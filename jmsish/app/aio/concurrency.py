"""asyncio primitives for the worker and template, with the same interface as ``jmsish.app.sync.concurrency``."""

from __future__ import annotations

import asyncio
import inspect
import math
import os
import sys
import types
from asyncio import sleep as sleep
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context, copy_context
from functools import partial
from queue import SimpleQueue
from threading import Thread, get_ident
from types import TracebackType
from typing import Any, cast

from jmsish._util.cancellation import forget_cancellations
from jmsish._util.time import monotonic
from jmsish.app import call_hook
from jmsish.app.context import ListenerContext
from jmsish.app.middleware import Pipeline, thread_traceback
from jmsish.app.policy import TimeLimitExceeded
from jmsish.drivers.client.aio_timeouts import wait_for


class Event:
    """An event whose ``wait`` has a timeout."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    async def wait(self, timeout: float | None = None) -> bool:
        with suppress(TimeoutError):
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


class Lock:
    """A lock that goes to whichever task runs first.

    Handing it to the oldest waiter would take two turns of the event loop each time, and the queue would never empty.
    """

    def __init__(self) -> None:
        self._is_free = asyncio.Event()
        self._is_free.set()
        self.release = self._is_free.set

    async def acquire(self, timeout: float | None = None) -> bool:
        if not self._is_free.is_set():
            try:
                await wait_for(self._wait_until_free(), timeout)
            except TimeoutError:
                return False
        self._is_free.clear()
        return True

    async def _wait_until_free(self) -> None:
        while not self._is_free.is_set():
            await self._is_free.wait()


class Task:
    """Runs a coroutine function in the background."""

    def __init__(self, function: Callable[[], Awaitable[None]], name: str) -> None:
        self._task = asyncio.create_task(cast("Coroutine[Any, Any, None]", function()), name=name)

    def done(self) -> bool:
        return self._task.done()

    async def join(self, timeout: float | None = None) -> None:
        await asyncio.wait([self._task], timeout=timeout)

    async def cancel(self) -> None:
        """Cancel the task, and wait for its end. A thread has no such method."""
        if self._task.cancel():
            await self.join()


def shield(*, only_if_cancelled: bool = False) -> AbstractContextManager[object]:
    """Let clean-up wait inside an AnyIO cancel scope, which cancels every ``await`` and not just one.

    Args:
        only_if_cancelled: Leave a scope in force that is not cancelled yet, because it may be the caller's timeout.
    """
    anyio = sys.modules.get("anyio")
    if anyio is None or (only_if_cancelled and anyio.current_effective_deadline() != -math.inf):
        return nullcontext()
    scope: AbstractContextManager[object] = anyio.CancelScope(shield=True)
    return scope


Scope = tuple[int, asyncio.AbstractEventLoop]
"""The process and event loop within which a connection can be shared."""


def current_scope() -> Scope:
    return os.getpid(), asyncio.get_running_loop()


def has_ended(scope: Scope) -> bool:
    """Return whether a scope's connections are unusable, because this is a forked child or the loop is closed."""
    pid, loop = scope
    return pid != os.getpid() or loop.is_closed()


def check_code(name: str, is_async: bool) -> None:
    """Do nothing: unlike the threaded worker, this one accepts both plain and async functions."""


async def call_observer(variables: Context, observer: Callable[..., object], *arguments: object) -> None:
    async def call() -> None:
        if inspect.isawaitable(result := observer(*arguments)):
            await result

    await _run_in(variables, call(), "an observer")


async def call_in[T](variables: Context, function: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    """Await one of jmsish's own functions with other context variables."""
    return cast(T, await _run_in(variables, function(*arguments), function.__name__))


class HandlerRunner:
    """Calls a unit's handlers, one call at a time.

    A plain function runs in a thread, so that it cannot block the event loop.
    """

    def __init__(self, pipelines: Sequence[Pipeline], name: str) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: Thread | None = None
        self._is_in_thread = False
        self._loop_thread = get_ident()
        self._call: Any = None
        if not all(pipeline.handler.is_async for pipeline in pipelines):
            # Not an executor: the default one has few threads, and any executor makes Ctrl-C wait for the handler.
            self._thread = Thread(target=self._run_calls, name=name, daemon=True)
            self._thread.start()

    async def call(self, pipeline: Pipeline, context: ListenerContext, variables: Context) -> object:
        if pipeline.async_middleware:
            call = pipeline.call_async(context, partial(self._call_plain, pipeline, context))
        else:
            call = self._call_plain(pipeline, context)
        if context._deadline is not None and pipeline.handler.is_async:
            call = _cancel_when_overdue(context, call, pipeline.handler.name)
        self._call = call
        with call_hook.around(pipeline.handler, context, self.traceback):
            return await _run_in(variables, call, pipeline.handler.name)

    async def _call_plain(self, pipeline: Pipeline, context: ListenerContext) -> object:
        if pipeline.handler.is_async:
            result = await pipeline.call_plain(context)
            return None if result is None else await pipeline.resolve(result)
        future: Future[object] = Future()
        variables = copy_context()
        self._calls.put(partial(variables.run, self._call_in_thread, future, pipeline, context))
        try:
            result = await asyncio.wrap_future(future)
        finally:
            context._variables = variables if context._variables is None else context._variables
        if result is None:
            return None
        call = pipeline.resolve(result)  # a plain decorator may have returned the handler's coroutine
        return await (call if context._deadline is None else _cancel_when_overdue(context, call, pipeline.handler.name))

    def _run_calls(self) -> None:
        while call := self._calls.get():
            self._is_in_thread = True
            call()
            self._is_in_thread = False

    def _call_in_thread(self, future: Future[object], pipeline: Pipeline, context: ListenerContext) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            try:
                future.set_result(pipeline.call_plain(context))
            except StopIteration as error:  # an asyncio future cannot hold it, and would never complete
                raise RuntimeError(f"handler {pipeline.handler.name} raised StopIteration") from error
        except BaseException as error:
            future.set_exception(error)

    def traceback(self) -> TracebackType | None:
        """Return the stack of the running handler."""
        if self._thread is not None and self._is_in_thread:
            return thread_traceback(self._thread.ident)
        if self._call is not None and self._call.cr_running:  # it blocks the event loop
            return thread_traceback(self._loop_thread)
        return _await_traceback(self._call)

    def close(self) -> None:
        self._calls.put(None)


def _await_traceback(call: Any) -> TracebackType | None:
    """Return the chain of coroutines that a suspended one awaits, as a traceback that can be logged."""
    frames, traceback = [], None
    while (frame := getattr(call, "cr_frame", None)) is not None:
        frames.append(frame)
        call = call.cr_await
    for frame in reversed(frames):
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno or 0)
    return traceback


async def _cancel_when_overdue(context: ListenerContext, call: Coroutine[Any, Any, object], name: str) -> object:
    """Await a call until the context's deadline, which moves while the inbox waits for the database."""
    loop, task, has_expired = asyncio.get_running_loop(), asyncio.current_task(), False
    earlier = 0
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer, has_expired, earlier
        assert context._deadline is not None and task is not None
        if context._is_overdue(monotonic()):
            # Read the count only now, because a failed TaskGroup of the handler may have left it raised.
            earlier = task.cancelling()
            has_expired = task.cancel()
        else:
            timer = loop.call_later(max(context._deadline - (context._waiting_since or monotonic()), 0.01), check)

    timer = loop.call_later(max((context._deadline or 0) - monotonic(), 0), check)
    try:
        return await call
    except asyncio.CancelledError as error:
        if not has_expired or task is None or task.cancelling() > earlier + 1:
            raise
        raise TimeLimitExceeded(f"handler {name} was cancelled at its time_limit") from error
    finally:
        timer.cancel()


@types.coroutine
def _run_in(variables: Context, call: Coroutine[Any, Any, object], name: str) -> Generator[Any, Any, object]:
    """Await a coroutine with its own context variables. A task would do that too, but costs a turn of the loop."""
    task: Any = asyncio.current_task()
    resume: Callable[[Any], Any] = call.send
    value = None
    while True:
        try:
            awaited = variables.run(resume, value)
        except StopIteration as stop:
            result = stop.value
            break
        except asyncio.CancelledError as error:
            if task.cancelling():
                raise
            raise RuntimeError(f"{name} awaited a cancelled task or future") from error
        except Exception:
            forget_cancellations(task)
            raise
        try:
            resume, value = call.send, (yield awaited)
        except BaseException as error:
            resume, value = call.throw, error
    forget_cancellations(task)
    return result
