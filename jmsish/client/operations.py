"""Procedures: operations of several steps, spelled out as generators.

A procedure yields `(future, deadline)` pairs and is resumed with the future's result, or with its exception raised at
the `yield`.  `deadline` is a moment of the connection's monotonic clock in seconds, or None to wait for ever; when it
passes, the driver raises `OperationTimeoutError` at the `yield`, so running out of time is an input like any other.
Each step runs while the driver owns the connection; between steps nobody owns it.

What one waits for, without a lock of its own.

A `concurrent.futures.Future` can be completed and waited for by any threads, and pays for that with a condition. What
the broker answers is always taken in by the owner of the connection, and drivers wait by means of their own: all they
ask of a future is whether it is done, and to be called, in the loop that also completes it, when it is.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any, TypeVar

from jmsish.errors import ConnectionLostError, JMSError

T = TypeVar("T")


class Answer(Future[T]):
    """A future that only the owner of the connection completes, and nobody blocks on."""

    unheard = False
    """Whoever waited has given up: nobody is to wait on its account any more."""

    def __init__(self) -> None:
        self._over = False
        self._value: Any = None
        self._fault: BaseException | None = None
        self._calls: list[Callable[[Future[T]], object]] | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'done' if self._over else 'pending'}>"

    def done(self) -> bool:
        return self._over

    def running(self) -> bool:
        return False

    def cancel(self) -> bool:
        """It cannot be: what was asked has been said."""
        return False

    def cancelled(self) -> bool:
        return False

    def set_result(self, result: T) -> None:
        self._value = result
        self._end()

    def set_exception(self, exception: BaseException | None) -> None:
        self._fault = exception
        self._end()

    def _end(self) -> None:
        assert not self._over, "answered twice"
        # Last: who sees it without owning the connection finds the rest.
        self._over = True
        if self._calls is not None:
            calls, self._calls = self._calls, None
            for call in calls:
                call(self)

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        if self._over:
            fn(self)
        elif self._calls is None:
            self._calls = [fn]
        else:
            self._calls.append(fn)

    def result(self, timeout: float | None = None) -> T:
        """What came, or the fault raised; it does not wait."""
        assert self._over, "not answered yet"
        if self._fault is not None:
            raise self._fault
        value: T = self._value
        return value

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """The fault, or None; it does not wait."""
        assert self._over, "not answered yet"
        return self._fault


Wait = tuple["Future[Any]", "float | None"]
Procedure = Generator[Wait, Any, T]


class Interrupted(ConnectionLostError):
    """What was waited for went with a connection that is being made again; it may be asked for anew.

    The loss itself is its cause.
    """


def silenced(closing: Procedure[None], lost: Callable[[], bool]) -> Procedure[None]:
    """Close something; a connection lost meanwhile is no error of the close: what it held has gone back."""
    try:
        yield from closing
    except JMSError:
        if not lost():
            raise


def settle(future: Future[Any] | None, result: Any = None) -> None:
    """Complete `future` unless somebody did already (a waiter that gave up cancels it)."""
    if future is not None and not future.done():
        future.set_result(result)


def fail(future: Future[Any] | None, error: BaseException) -> None:
    """Fail `future` unless it is done already."""
    if future is not None and not future.done():
        future.set_exception(error)
