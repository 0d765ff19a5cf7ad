"""Worker threads for the broker's blocking tasks: authentication and outbound connects.

Tasks run with no lock held, so a slow directory server delays logins but not established connections.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from jmsish.drivers.interfaces import BrokerCore, ServerConnection
from jmsish.drivers.threads import log_exception, start_daemon
from jmsish.engine.handshake import error_verdict
from jmsish.sasl.negotiation import DeferredStep

_log = logging.getLogger("jmsish.broker")

_MAX_THREADS = 8

# Most tasks to run at once for one peer host. Fewer than _MAX_THREADS, so that one host cannot occupy every thread.
_MAX_PER_HOST = 6

# Seconds after which an idle thread exits.
_IDLE_TIMEOUT = 10.0


Task = Callable[[], None]


class WorkerPool:
    """A pool of daemon threads, started on demand.

    Hosts are served round-robin, so a flood of logins from one host does not delay the others.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._waiting: dict[str, deque[Task]] = {}  # by host, in serving order
        self._count = 0  # total number of waiting tasks
        self._running: dict[str, int] = {}  # by host
        self._changed = threading.Condition()
        self._idle = 0
        self._threads = 0
        self._stopped = False

    def submit(self, task: Task, host: str = "") -> None:
        """Queue a task. Safe to call while holding any other lock."""
        with self._changed:
            if self._stopped:
                return
            self._waiting.setdefault(host, deque()).append(task)
            self._count += 1
            if self._idle:
                self._changed.notify()  # this task may be runnable even if older ones are at their host's limit
            if self._idle < self._count and self._threads < _MAX_THREADS:
                self._threads += 1
                if start_daemon(_log, self._run, f"jmsish-broker-{self._name}-worker") is None:
                    self._threads -= 1

    def stop(self) -> None:
        """Discard waiting tasks. Running tasks continue and are not waited for."""
        with self._changed:
            self._stopped = True
            self._waiting.clear()
            self._count = 0
            self._changed.notify_all()

    def _run(self) -> None:
        while (found := self._wait_for_task()) is not None:
            host, task = found
            try:
                task()
            except BaseException:  # even SystemExit must not shrink the pool
                log_exception(_log, "a background task of broker %r failed", self._name)
            with self._changed:
                self._running[host] -= 1
                if not self._running[host]:
                    del self._running[host]
                if self._count:
                    self._changed.notify()  # the host is below its limit again

    def _wait_for_task(self) -> tuple[str, Task] | None:
        with self._changed:
            while not self._stopped:
                found = self._take_task()
                if found is not None:
                    return found
                self._idle += 1
                notified = self._changed.wait(_IDLE_TIMEOUT)
                self._idle -= 1
                if not notified and not self._count:
                    break
            self._threads -= 1
            return None

    def _take_task(self) -> tuple[str, Task] | None:
        """Take a task from the first host below its limit, and move that host to the back."""
        for host, tasks in self._waiting.items():
            if self._running.get(host, 0) < _MAX_PER_HOST:
                del self._waiting[host]
                task = tasks.popleft()
                if tasks:
                    self._waiting[host] = tasks
                self._count -= 1
                self._running[host] = self._running.get(host, 0) + 1
                return host, task
        return None


class BlockingTasks:
    """Runs a broker's authentication steps and outbound connects in a worker pool.

    The ``call`` argument must run a function under the broker lock. It is used to pass authentication results back.
    """

    def __init__(self, name: str, call: Callable[[Callable[[], None]], None]) -> None:
        self._call = call
        self._pool = WorkerPool(name)
        self.stop = self._pool.stop
        self.dial: Callable[[Any], None] = _reject_dial
        """Handles a request for an outbound connection."""

    def submit_from(self, broker: BrokerCore) -> None:
        """Move the broker's queued requests to the pool. Requires the broker lock."""
        tasks, dials = broker.auth_steps, broker.dials
        for connection, task in tasks:
            self._pool.submit(partial(self._authenticate, connection, task), connection.login.host_key)
        for dial in dials:
            self._pool.submit(partial(self.dial, dial))
        tasks.clear()
        dials.clear()

    def _authenticate(self, connection: ServerConnection, task: DeferredStep) -> None:
        """Run an authentication step in a worker thread and pass its result to the connection."""
        if connection.closed:
            return  # skip logins that were abandoned while queued
        try:
            result = task()
        except BaseException as error:  # even SystemExit fails only this login
            # The error's text may contain credentials, so log only its type and location.
            _log.error("the authenticator raised an exception: %s", _error_location(error))
            result = error_verdict(error)
        self._call(lambda: connection.login.resume(result))


def _reject_dial(dial: Any) -> None:
    dial.connector.failed("this broker does not make outbound connections")


def _error_location(error: BaseException) -> str:
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    location = f" at {trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}" if trace is not None else ""
    return f"{type(error).__name__}{location}"
