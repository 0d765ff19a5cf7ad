"""Questions of a broker that take their time, or run code of the program: asked by threads of their own.

The broker's lock is not held meanwhile, nor any other, so a directory server that does not answer keeps waiting whoever
wants to log in, and nobody else. The threads are daemons, begun when there is something to ask, few at a time, and gone
when there has been nothing for a while.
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
from jmsish.engine.native.handshake import trouble
from jmsish.sasl.negotiation import Question

_log = logging.getLogger("jmsish.broker")

#: So many questions are asked at a time; further ones wait.
_MAX_THREADS = 8

#: And so many of one who asks, so that others find somebody free.
_MAX_PER_HOST = 6

#: A thread that has had nothing to ask for so many seconds ends.
_IDLE_TIMEOUT = 10.0


Task = Callable[[], None]


class WorkerPool:
    """Runs what it is given, each with no lock held.

    Each question is somebody's, and all who ask have their turns: one host that asks for a thousand logins at once
    would have those of all others wait behind them.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._waiting: dict[str, deque[Task]] = {}  # whose turn is next comes first
        self._count = 0  # of all that wait
        self._running: dict[str, int] = {}  # of whose questions so many are being asked
        self._changed = threading.Condition()
        self._idle = 0
        self._threads = 0
        self._stopped = False

    def submit(self, task: Task, host: str = "") -> None:
        """Have it called, soon; may be called under any lock."""
        with self._changed:
            if self._stopped:
                return
            self._waiting.setdefault(host, deque()).append(task)
            self._count += 1
            if self._idle:
                self._changed.notify()  # who is woken sees whose turn it is: this one's, though many others wait
            if self._idle < self._count and self._threads < _MAX_THREADS:
                self._threads += 1
                if start_daemon(_log, self._run, f"jmsish-broker-{self._name}-asks") is None:
                    self._threads -= 1

    def stop(self) -> None:
        """Ask nothing further. What is being asked runs to its end, which nobody waits for."""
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
            except BaseException:  # one that ended would be missed: there are only so many
                log_exception(_log, "a question of the broker %r failed", self._name)
            with self._changed:
                self._running[host] -= 1
                if not self._running[host]:
                    del self._running[host]
                if self._count:
                    self._changed.notify()  # one more of theirs may be asked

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
        """The next question of the next who may ask, who is the last in the row then."""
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
    """The errands of one broker. ``call`` runs something as its owner."""

    def __init__(self, name: str, call: Callable[[Callable[[], None]], None]) -> None:
        self._call = call
        self._pool = WorkerPool(name)
        self.stop = self._pool.stop
        self.dial: Callable[[Any], None] = _reject_dial
        """Called with what the broker wants dialled."""

    def submit_from(self, broker: BrokerCore) -> None:
        """Take over what there is, under the broker's lock."""
        tasks, dials = broker.questions, broker.dials
        for connection, task in tasks:
            self._pool.submit(partial(self._authenticate, connection, task), connection.login.crowd)
        for dial in dials:
            self._pool.submit(partial(self.dial, dial))
        tasks.clear()
        dials.clear()

    def _authenticate(self, connection: ServerConnection, task: Question) -> None:
        """By a thread of :class:`Asking`: ask with nothing held, then tell the connection."""
        if connection.closed:
            return  # It went while others were asked: what a flood leaves behind costs nothing further.
        try:
            result = task()
        except BaseException as error:  # also what would end a program: it ends this attempt, and no thread
            # Its text may hold what was asked, a token for one: only where it was raised is told.
            _log.error("who wants to log in could not be judged: %s", _error_location(error))
            result = trouble(error)
        self._call(lambda: connection.login.answered(result))


def _reject_dial(dial: Any) -> None:
    """What is wanted dialled where no dialler was given."""
    dial.connector.failed("this broker dials nobody")


def _error_location(error: BaseException) -> str:
    """The kind of an error, and where it was raised."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    location = f" at {trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}" if trace is not None else ""
    return f"{type(error).__name__}{location}"
