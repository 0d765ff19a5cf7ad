"""Adapt the sync API to coroutines, so that one test body runs on both APIs.

Every call runs in the awaiting thread and never suspends. A coroutine that uses only these adapters therefore runs
to completion without an event loop (see `inline`), in any thread, including the library's listener threads.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from concurrent.futures import Future
from typing import Any

TIMEOUT = 30.0
"""Seconds to wait for an expected event."""

AWAITABLE_METHODS = frozenset(
    "connect create_context send read readinto receive receive_no_wait receive_body receive_body_no_wait"
    " receive_many dead_letter"
    " commit rollback recover acknowledge start stop close delete create_session create_connection"
    " create_producer create_consumer create_durable_consumer create_shared_consumer"
    " create_shared_durable_consumer create_browser create_temporary_queue create_temporary_topic unsubscribe".split()
)
"""Methods that are awaitable in `jmsish.aio`."""

RESOURCE_METHODS = ("close", "acknowledge", "delete", "send", "__enter__")
"""Objects with one of these methods need an adapter. Other values pass through unchanged."""


def inline[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise AssertionError("the test awaited something that suspends while running on the sync API")


def wrap(value: Any) -> Any:
    if type(value) is list and value and hasattr(type(value[0]), "acknowledge"):
        return list(map(Blocking, value))
    if isinstance(value, type) or not any(hasattr(type(value), name) for name in RESOURCE_METHODS):
        return value
    return Blocking(value)


def unwrap(value: Any) -> Any:
    return value.raw if isinstance(value, Blocking) else value


class Blocking:
    """Wraps a sync API object and makes its blocking methods awaitable."""

    raw: Any

    def __init__(self, raw: Any) -> None:
        object.__setattr__(self, "raw", raw)

    def __repr__(self) -> str:
        return repr(self.raw)

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.raw, name)
        if not callable(value) or isinstance(value, type):
            return wrap(value)

        def call(*args: Any, **kwargs: Any) -> Any:
            plain = {key: unwrap(argument) for key, argument in kwargs.items()}
            return wrap(value(*map(unwrap, args), **plain))

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            return call(*args, **kwargs)

        return call_async if name in AWAITABLE_METHODS else call

    def __setattr__(self, name: str, value: Any) -> None:
        if inspect.iscoroutinefunction(value):
            setattr(self.raw, name, sync_listener(value))
        else:
            setattr(self.raw, name, unwrap(value))

    async def __aenter__(self) -> Any:
        return wrap(self.raw.__enter__())

    async def __aexit__(self, *exc_info: Any) -> Any:
        return self.raw.__exit__(*exc_info)

    async def __aiter__(self) -> AsyncIterator[Any]:
        for item in self.raw:
            yield wrap(item)


def sync_listener(listener: Callable[[Any], Coroutine[Any, Any, None]]) -> Callable[[Any], None]:
    """Convert a coroutine function to a listener for the sync API."""

    def listen(message: Any) -> None:
        inline(listener(wrap(message)))

    return listen


class Running[T]:
    """Runs a coroutine in a new thread. Awaiting it blocks until it finishes."""

    def __init__(self, coroutine: Coroutine[Any, Any, T], name: str) -> None:
        self._result: Future[T] = Future()
        self._started = threading.Event()
        threading.Thread(target=self._run, args=(coroutine,), name=name, daemon=True).start()
        self._started.wait()

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._started.set()
        try:
            self._result.set_result(inline(coroutine))
        except BaseException as error:
            self._result.set_exception(error)

    def done(self) -> bool:
        return self._result.done()

    def __await__(self) -> Generator[Any, None, T]:
        yield from ()
        return self._result.result(TIMEOUT)
