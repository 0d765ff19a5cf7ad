"""Keeps log handlers, which are application code, from running under the lock of a connection or a broker.

A filter on the library's loggers moves the records that are logged inside a driver to ``deferred``. After releasing its
lock, the driver calls ``emit_deferred``, which passes them to the handlers in a short-lived thread. The driver's own
thread would not do: a handler that sends a message may need that thread to read, write or reconnect.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from contextlib import suppress
from contextvars import Context, copy_context

from jmsish._util.logging import LOGGERS
from jmsish._util.process import at_exit, in_child
from jmsish._util.time import monotonic
from jmsish.drivers.reentry import SERVING_BROKER, thread_states

HANDLER_WAIT_SECONDS = 0.2
"""Seconds that drivers wait for the handlers. Records then usually appear before the call that caused them returns."""

MAX_DEFERRED = 10_000
"""Records kept while the handlers are blocked. Later ones are dropped and counted."""

_EXIT_TIMEOUT = 2.0

_UNCHANGING = (str, bytes, int, float, type(None), BaseException)

deferred: deque[tuple[logging.LogRecord, Context]] = deque()
"""The records to emit. Drivers test it inline, because a function call for every message would be measurable."""


class _Emitter:
    """Empties ``deferred``, in one thread at a time."""

    def __init__(self) -> None:
        self.running = threading.Lock()
        self.thread_id = 0
        self.finished = threading.Event()
        self.wait_ends_at = 0.0
        self.dropped = 0

    def run(self) -> None:
        while deferred and self.running.acquire(False):  # checks again after the release, so no record is stranded
            finished = self.finished = threading.Event()
            self.thread_id, self.wait_ends_at = threading.get_ident(), monotonic() + HANDLER_WAIT_SECONDS
            try:
                self._emit_all()
            finally:
                self.thread_id = 0
                self.running.release()
                finished.set()

    def _emit_all(self) -> None:
        while deferred:
            record, context = deferred[0]  # it stays queued meanwhile, so that drivers wait for it
            try:
                with suppress(Exception):  # there is nowhere left to report a failing handler
                    context.run(logging.getLogger(record.name).handle, record)
            finally:
                deferred.popleft()
        dropped, self.dropped = self.dropped, 0
        if dropped:
            with suppress(Exception):
                logging.getLogger("jmsish.drivers").warning("dropped %d log records: a handler was too slow", dropped)


_emitter = _Emitter()


def emit_deferred() -> None:
    """Have the deferred records emitted, and wait briefly for that. The caller must not hold a driver's lock."""
    if not _emitter.running.locked():
        thread = threading.Thread(target=_emitter.run, name="jmsish logging", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the system is out of threads, or the interpreter is exiting
            _emit_in_this_thread()
            return
        thread.join(HANDLER_WAIT_SECONDS)
    if _emitter.thread_id not in (0, threading.get_ident()):
        _emitter.finished.wait(max(_emitter.wait_ends_at - monotonic(), 0.0))


def _emit_in_this_thread() -> None:
    thread = thread_states().current
    duty = thread.duty
    try:
        thread.duty = None  # or the filter would defer each record again
        _emitter.run()
    finally:
        thread.duty = duty


def _defer_inside_driver(record: logging.LogRecord) -> bool:
    if thread_states().current.duty in (None, SERVING_BROKER):
        return True
    if len(deferred) >= MAX_DEFERRED:
        _emitter.dropped += 1
        return False
    if not all(isinstance(argument, _UNCHANGING) for argument in record.args or ()):
        with suppress(Exception):  # the handler reports formatting errors
            record.msg, record.args = record.getMessage(), ()  # only the lock's holder may read the arguments
    deferred.append((record, copy_context()))
    return False


def _finish_at_exit() -> None:
    if deferred:
        emit_deferred()
        if _emitter.running.locked():
            _emitter.finished.wait(_EXIT_TIMEOUT)


def _reset_in_child() -> None:
    global _emitter
    deferred.clear()  # the parent emits them
    _emitter = _Emitter()


for _name in LOGGERS:
    logging.getLogger(_name).filters.insert(0, _defer_inside_driver)  # first: other filters are application code too
at_exit(_finish_at_exit)
in_child(_reset_in_child)
