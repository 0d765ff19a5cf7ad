"""Tracks the handlers that run in a supervised process, and ends a process that has run out of memory."""

from __future__ import annotations

import math
import threading
import traceback
from collections.abc import MutableSequence
from contextlib import AbstractContextManager, ExitStack
from time import monotonic
from typing import Any, NamedTuple

from jmsish._util.logging import escape_controls
from jmsish.app.call_hook import ReadStack
from jmsish.app.context import ListenerContext
from jmsish.app.handlers import Handler
from jmsish.app.signals import request_stop
from jmsish.cli.output import mask_secrets
from jmsish.cli.workers.reports import Activity, Call
from jmsish.destination import Destination
from jmsish.errors import DeadLetter

_LONGEST_LIMIT, _CHANGES, _HAS_COMMITTED = map(Activity._fields.index, ("longest_limit", "changes", "has_committed"))
_MAX_CAUSES = 100


class OutOfMemory(BaseException):
    """Ends the worker. Unlike an ``Exception``, it sends the message back to the broker instead of failing it."""


class _Running(NamedTuple):
    handler: Handler
    context: ListenerContext
    read_stack: ReadStack
    time_limit: float

    def describe(self) -> str:
        message_id = self.context._message.jms_message_id
        return escape_controls(f"{self.handler.name} on message {message_id} from {self.context.destination}")


class CallTracker:
    """``around`` is the hook for each call of a handler, and ``observe`` is an observer of the worker.

    Args:
        activity: The shared memory that holds an ``Activity``.
    """

    def __init__(self, activity: MutableSequence[float]) -> None:
        self._activity = activity
        self._lock = threading.Lock()
        self._running: dict[int, _Running] = {}
        self._limits: dict[float, int] = {}
        """The number of running handlers with each time limit."""
        self._served: set[Destination | None] = set()
        """The destinations from which a message has been committed or dead-lettered."""
        self._oversized: dict[object, object] = {}
        """The messages that ran out of memory in a fresh process. Their retries are their own fault too."""

    def around(self, handler: Handler, context: ListenerContext, read_stack: ReadStack) -> AbstractContextManager[Any]:
        # The deadline has just been set. Rounding recovers the listener's value for the log.
        limit = math.inf if context.deadline is None else max(round(context.deadline - monotonic(), 2), 0.01)
        call, is_fresh = _Running(handler, context, read_stack, limit), self._is_fresh(context)
        with self._lock:
            self._running[id(call)] = call
            self._count(limit, 1)
        # `contextmanager` would assign to the handler's exception, which fails if that is frozen.
        stack = ExitStack()
        stack.callback(self._forget, call)
        stack.push(lambda _, error, __: self._check_memory(call, is_fresh, error))
        return stack

    def _check_memory(self, call: _Running, is_fresh: bool, error: BaseException | None) -> None:
        """Raise `OutOfMemory` if a call has run out of memory through no fault of its message."""
        has_failed = isinstance(error, Exception) and call.context._outcome is None and _is_memory_error(error)
        if has_failed and not self._blames_message(call.context, is_fresh):
            request_stop()
            raise OutOfMemory(f"{call.describe()} ran out of memory") from error

    def _forget(self, call: _Running) -> None:
        with self._lock:
            del self._running[id(call)]
            self._count(call.time_limit, -1)

    def _count(self, limit: float, change: int) -> None:
        if count := self._limits.pop(limit, 0) + change:
            self._limits[limit] = count
        self._activity[_LONGEST_LIMIT] = max(self._limits) if self._limits else 0
        self._activity[_CHANGES] += 1

    def _is_fresh(self, context: ListenerContext) -> bool:
        """Return whether no earlier message can have used up the memory.

        A message that has cost a process already comes back while other listeners are busy. If their commits counted,
        it would cost every replacement too.
        """
        return not self._served or (context.destination not in self._served and context._message.jms_redelivered)

    def _blames_message(self, context: ListenerContext, is_fresh: bool) -> bool:
        message = context._message
        key = message.jms_message_id or id(message)
        if is_fresh:
            self._oversized[key] = None if message.jms_message_id else message  # keeps its id() from being reused
        return key in self._oversized

    def observe(self, context: ListenerContext, error: Exception | None) -> None:
        if error is not None and self._served and _is_memory_error(error):  # it may also arise after the handler
            request_stop()
        self._served.add(context.destination)
        self._activity[_HAS_COMMITTED] = 1

    def list_calls(self) -> list[Call]:
        with self._lock:
            running = list(self._running.values())
        now = monotonic()
        return [_report(call, now) for call in running]


def _report(call: _Running, now: float) -> Call:
    context, overdue, stack = call.context, 0.0, ""
    if context.deadline is not None and context._is_overdue(now):
        overdue, stack = now - context.deadline, mask_secrets("".join(traceback.format_tb(call.read_stack())))
    return Call(call.describe(), call.time_limit, overdue, call.handler.is_async, stack)


def _is_memory_error(error: BaseException) -> bool:
    """Look into causes and exception groups too, because libraries wrap errors."""
    errors: list[object] = [error]
    for _, each in zip(range(_MAX_CAUSES), errors, strict=False):  # causes can form a cycle
        if isinstance(each, MemoryError):
            return True
        if isinstance(each, BaseException) and not isinstance(each, DeadLetter):  # the handler has dealt with that
            members = getattr(each, "exceptions", ())
            errors += [each.__cause__, *(members if isinstance(members, tuple) else ())]
    return False
