"""The program of a supervised process."""

from __future__ import annotations

import errno
import faulthandler
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, MutableSequence, Sequence
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, NoReturn

from jmsish.app import call_hook
from jmsish.app.signals import StopSignals, find_signals, is_handled, request_stop
from jmsish.cli.errors import FAILURES, UsageError, describe
from jmsish.cli.output import format_traceback, log_to_stderr, log_unless_handled
from jmsish.cli.workers.calls import CallTracker, OutOfMemory
from jmsish.cli.workers.reports import ExitCause, Metrics, Pipe, ProcessFailure, Request, Status
from jmsish.cli.workers.service import Loader, LoadError, Service
from jmsish.cli.workers.subprocesses import kill_group, lead_group
from jmsish.errors import JMSError

if TYPE_CHECKING:
    import jmsish
    from jmsish.monitoring.snapshot import HealthSource

_log = logging.getLogger("jmsish.app")

_REPORT_SECONDS = 0.25

_FORWARDED_SIGNALS = find_signals("SIGHUP", "SIGUSR1", "SIGUSR2")
"""The supervisor passes these on if the application handles them."""


def run_child(
    load: Loader,
    requests: Pipe,
    reports: Pipe,
    activity: MutableSequence[float],
    is_monitored: bool,
    log_level: str | None,
) -> None:
    multiprocessing.set_start_method(None, force=True)  # the application may choose its own
    lead_group()
    if sys.platform != "win32":
        faulthandler.register(signal.SIGQUIT, file=2)  # prints the stacks even while a call holds the GIL
    link, failure = _SupervisorLink(requests, reports, CallTracker(activity), is_monitored), None
    try:
        with log_to_stderr(log_level):
            load().run(link.host)
    except KeyboardInterrupt:
        sys.exit(130)
    except (Exception, SystemExit, OutOfMemory) as error:
        if isinstance(error, SystemExit) and link.has_loaded:
            raise
        failure = _describe_failure(error, link.has_loaded)
        sys.exit(1)
    finally:
        link.finish(failure)


def _describe_failure(error: BaseException, has_loaded: bool) -> ProcessFailure:
    origin = error.__cause__ if isinstance(error, LoadError) and error.__cause__ else error
    is_expected = origin is error and isinstance(error, (*FAILURES, OutOfMemory))
    text, traceback = describe(error), "" if is_expected else format_traceback(origin)
    if isinstance(error, UsageError):
        return ProcessFailure(text, ExitCause.USAGE)
    if has_loaded:  # workers and relays wait out every JMSError that waiting can cure
        return ProcessFailure(
            text, ExitCause.CONFIGURATION if isinstance(error, JMSError) else ExitCause.OTHER, traceback
        )
    if isinstance(origin, OSError) and origin.errno == errno.EADDRINUSE:
        advice = "each process loads it, and only one can listen on a port; --http serves the metrics of all"
        return ProcessFailure(
            f"cannot load the application: {describe(origin)}: {advice}", ExitCause.PORT_IN_USE, traceback
        )
    return ProcessFailure(f"cannot load the application: {text}", ExitCause.OTHER, traceback)


class _SupervisorLink:
    """Reads requests, sends reports and collects metrics, each in its own thread so that none delays another."""

    def __init__(self, requests: Pipe, reports: Pipe, tracker: CallTracker, is_monitored: bool) -> None:
        self._requests, self._reports = requests, reports
        self._tracker = tracker
        self._is_monitored = is_monitored
        self._is_stop_requested = self._has_left = False
        self._worker: jmsish.Worker | None = None
        self._signals = StopSignals()
        self._sources: Sequence[HealthSource] = ()
        self._scrapes: SimpleQueue[None] = SimpleQueue()
        self._sending = threading.RLock()  # keeps the reports whole and in order; only these threads wait for it
        call_hook.install(tracker.around)
        _start_thread(self._listen, "jmsish supervisor requests")
        _start_thread(self._report, "jmsish supervisor reports")
        if is_monitored:
            _start_thread(self._serve_metrics, "jmsish supervisor metrics")

    @property
    def has_loaded(self) -> bool:
        return self._worker is not None

    @contextmanager
    def host(self, service: Service) -> Iterator[bool]:
        """Enclose the run of the service. Yield False if the process was asked to stop while it loaded."""
        worker = service.require_worker("--processes")
        worker._observers.insert(0, self._tracker.observe)  # first, because another observer may end the process
        if self._is_monitored:
            from jmsish.monitoring.abandoned_connections import watch_pools  # loads the HTTP server

            watch_pools()
            self._sources = service.list_monitored()
        try:
            with log_unless_handled(), self._signals:
                self._worker = worker
                self._send_status()  # before a waiting message can crash the process
                yield not self._is_stop_requested
        finally:
            # From here on, each report also stops the workers that run in other threads.
            self._is_stop_requested = self._has_left = True

    def finish(self, failure: ProcessFailure | None) -> None:
        """Send the final counts, and the failure if there is one."""
        self._send_status()
        if failure is not None:
            self._send(failure)

    def _listen(self) -> NoReturn:
        with suppress(EOFError, OSError):
            while True:
                if self._requests.recv() is Request.STOP:
                    self._is_stop_requested = True
                    request_stop()
                else:
                    self._scrapes.put(None)
        # The supervisor was killed, so end as a single process would have. The broker redelivers what is uncommitted.
        kill_group(os.getpid())
        os._exit(1)

    def _report(self) -> NoReturn:
        while True:
            time.sleep(_REPORT_SECONDS)
            with suppress(MemoryError):
                self._send_status()

    def _send_status(self) -> None:
        if (worker := self._worker) is None:
            return
        if self._is_stop_requested or self._signals.received:
            request_stop()  # again, because the worker may have started since
        with self._sending:
            calls = self._tracker.list_calls()  # first, so that a call that ends meanwhile shows as a commit
            states = [] if worker._supervisor is None else [unit.state() for unit in worker._supervisor.units]
            is_committing = any(state.jobs and not state.is_overdue for state in states)
            healths = [source.health for source in self._sources]
            handled = list(filter(is_handled, _FORWARDED_SIGNALS))
            # The end of asyncio.run() can hang too, waiting for a thread, so the worker's own end counts.
            has_stopped = self._has_left or (worker._supervisor is not None and not worker._is_running)
            self._send(Status(calls, is_committing, has_stopped, healths, handled))

    def _serve_metrics(self) -> NoReturn:
        while True:
            self._scrapes.get()
            try:
                from jmsish.monitoring.registry import collect_registry

                self._send(Metrics(collect_registry()))
            except Exception:  # a collector is the application's code
                _log.exception("cannot collect the metrics of this process")
                self._send(Metrics([]))

    def _send(self, report: Status | Metrics | ProcessFailure) -> None:
        with self._sending, suppress(OSError):  # the supervisor is gone, which _listen notices
            self._reports.send(report)


def _start_thread(target: Callable[[], None], name: str) -> None:
    threading.Thread(target=target, name=name, daemon=True).start()
