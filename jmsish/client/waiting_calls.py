"""Decides whether an error has reached the application through one of its calls.

The exception listener gets only the errors that no call raises (JMS 3.1, 6.1.7). A pending request does not show that
one will: the library may have made it, or its call may have timed out, or may succeed anyway, as a close does. So an
error is watched until one of the calls that it woke has raised it, or all have taken their next step.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from jmsish.client.errors import is_caused_by
from jmsish.client.operations import Procedure
from jmsish.errors import JMSError

_Watcher = Callable[[JMSError, bool], None]


class WaitingCalls:
    """The application's calls that wait on one connection."""

    def __init__(self) -> None:
        self._awaited: dict[Procedure[Any], Future[Any]] = {}
        self._watched: dict[tuple[JMSError, _Watcher], set[Procedure[Any]]] = {}

    def __len__(self) -> int:
        return len(self._awaited)

    def track[T](self, call: Procedure[T]) -> Procedure[T]:
        """Run a procedure whose exceptions reach the application."""
        result: Any = None
        error: BaseException | None = None
        try:
            while True:
                wait = call.send(result) if error is None else call.throw(error)
                error = None
                self._awaited[call] = wait[0]
                if self._watched:
                    self._on_step(call, None)
                try:
                    result = yield wait
                except GeneratorExit:
                    call.close()
                    raise
                except BaseException as thrown:
                    error = thrown
        except StopIteration as stop:
            error = None
            return stop.value  # type: ignore[no-any-return]
        except JMSError as raised:
            error = raised
            raise
        finally:
            self._awaited.pop(call, None)
            if self._watched:
                self._on_step(call, error)
            error = None  # Its traceback refers to this frame.

    def watch(self, error: JMSError, watcher: _Watcher) -> None:
        """Tell `watcher`, now or later, whether a call raises `error`, which must already have ended its waits."""
        # The garbage collector can end a call at any time, so this iterates over a copy.
        woken = {call for call, future in dict(self._awaited).items() if future.done()}
        if woken:
            self._watched[error, watcher] = woken
        else:
            watcher(error, False)

    def _on_step(self, call: Procedure[Any], raised: BaseException | None) -> None:
        for (error, watcher), woken in dict(self._watched).items():
            woken.discard(call)
            is_raised = is_caused_by(raised, error)
            if is_raised or not woken:
                del self._watched[error, watcher]
                watcher(error, is_raised)
