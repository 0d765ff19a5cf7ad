"""The supervisor's handle on one process."""

from __future__ import annotations

import math
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from jmsish.cli.workers.child import run_child
from jmsish.cli.workers.reports import Activity, Metrics, Pipe, ProcessFailure, Request, Status
from jmsish.cli.workers.service import Loader
from jmsish.cli.workers.subprocesses import kill_group

_DRAIN_SECONDS = 2.0
_DUMP_SECONDS = 0.5
_KILL_SECONDS = 5.0


class ChildProcess:
    """Starts a process, and keeps what it has last reported. Only ``request_metrics`` is for other threads."""

    def __init__(self, name: str, load: Loader, is_monitored: bool, log_level: str | None) -> None:
        self.status: Status | None = None
        """None until the process has loaded the application."""
        self.failure: ProcessFailure | None = None
        self.exit_status: int | None = None
        self._taken: Status | None = None
        self._wanted_metrics: Future[Sequence[Any]] | None = None
        self._awaited_metrics: Future[Sequence[Any]] | None = None
        context = multiprocessing.get_context("spawn")  # a fork would share the application's connections and locks
        try:
            self._activity: Any = context.RawArray("d", len(Activity._fields))
        except OSError, ImportError:  # without shared memory, the process gets a copy, and silence never kills it
            self._activity = list(Activity(longest_limit=math.inf))
        # A pipe for each direction, so that each has one reader. Wine cannot pass on a pipe that is not duplex.
        requests, self._requests = context.Pipe()
        self._reports, reports = context.Pipe()
        with requests, reports:  # each side sees the other's end only if nobody else holds the pipe open
            arguments = load, requests, reports, self._activity, is_monitored, log_level
            self._process = context.Process(target=run_child, args=arguments, name=name)
            self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid
        self._reader = threading.Thread(target=self._read, args=(self._reports,), name=name, daemon=True)
        try:
            self._reader.start()
        except BaseException:
            self.kill()
            raise

    @property
    def activity(self) -> Activity:
        return Activity(*self._activity)

    def take_status(self) -> Status | None:
        """Return the latest report, unless an earlier call has."""
        taken, self._taken = self._taken, self.status
        return None if self._taken is taken else self._taken

    def poll(self) -> bool:
        """Return whether the process has ended, and clean up after it if so."""
        self.exit_status = self._process.exitcode
        if self.exit_status is None and not self._was_reaped():
            if self._awaited_metrics is not self._wanted_metrics:
                self._awaited_metrics = self._wanted_metrics
                self._send(Request.COLLECT_METRICS)
            return False
        if self.exit_status != 0:
            kill_group(self.pid)
        self._reader.join(_DRAIN_SECONDS)  # a handler's own child may keep the pipe open
        self._requests.close()
        return True

    def _was_reaped(self) -> bool:
        """Return whether a thread of the application has collected the exit status, as with ``os.wait``."""
        if sys.platform != "win32":
            try:
                os.kill(self.pid, 0)
            except OSError as error:
                return isinstance(error, ProcessLookupError)
        return False

    def request_metrics(self) -> Future[Sequence[Any]]:
        """Have ``poll`` ask for the metrics, unless a request is unanswered: a frozen process's pipe would fill up."""
        if self._wanted_metrics is None or self._wanted_metrics.done():
            self._wanted_metrics = Future()
        return self._wanted_metrics

    def request_stop(self) -> None:
        self._send(Request.STOP)

    def send_signal(self, number: int) -> None:
        with suppress(OSError):
            os.kill(self.pid, number)

    def dump_stacks(self) -> None:
        """Make the process print the stacks of its threads on standard error."""
        if sys.platform != "win32":
            self.send_signal(signal.SIGQUIT)
            time.sleep(_DUMP_SECONDS)

    def kill(self) -> None:
        self._process.kill()
        kill_group(self.pid)
        self._process.join(_KILL_SECONDS)  # a process that waits for a dead file server can outlast a kill

    def _send(self, request: Request) -> None:
        with suppress(OSError):  # it has ended, which the next poll notices
            self._requests.send(request)

    def _read(self, reports: Pipe) -> None:
        with reports, suppress(EOFError, OSError):
            while True:
                report = reports.recv()
                if isinstance(report, Status):
                    self.status = report
                elif not isinstance(report, Metrics):
                    self.failure = report
                elif self._awaited_metrics is not None:
                    self._awaited_metrics.set_result(report.families)
