"""Keeps a number of worker processes running until a stop signal or a configuration error."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import wait
from contextlib import ExitStack
from functools import partial
from typing import Any

from jmsish.app.signals import StopSignals, stop_on_hangup
from jmsish.cli.errors import CommandError, UsageError
from jmsish.cli.http import announce
from jmsish.cli.workers.environment import limit_exit, pass_on_streams, refuse_green_threads
from jmsish.cli.workers.process import ChildProcess
from jmsish.cli.workers.replica import Replica
from jmsish.cli.workers.reports import ExitCause
from jmsish.cli.workers.service import Loader
from jmsish.cli.workers.supervisor_signals import SupervisorSignals
from jmsish.cli.workers.totals import Health

_POLL_SECONDS = 0.05
_MAX_TICK_SECONDS = 1.0
_METRICS_TIMEOUT = 7.0
"""Above the time that a process gives its collectors, and below Prometheus's default timeout of 10 s."""


def supervise(load: Loader, count: int, http: str | None, log_level: str | None) -> None:
    """Run ``count`` processes.

    Raises:
        UsageError: The application cannot run in several processes.
        CommandError: A process has reported a configuration error, or has not stopped cleanly.
    """
    refuse_green_threads()
    pass_on_streams()
    spawn = partial(ChildProcess, load=load, is_monitored=http is not None, log_level=log_level)
    replicas, status = [Replica(number, spawn) for number in range(1, count + 1)], 1
    supervisor = Supervisor(replicas)
    try:
        with stop_on_hangup(), SupervisorSignals(replicas) as handlers, StopSignals() as signals, ExitStack() as stack:
            if http is not None:
                from jmsish.monitoring.processes import ProcessGroupServer

                announce(stack.enter_context(ProcessGroupServer(http, supervisor)).url)
            supervisor.run(signals, handlers)
        status = 0
    finally:
        limit_exit(status)


class RunningTime:
    """Counts only the time in which the supervisor runs. After a suspension, every process would seem to be silent."""

    def __init__(self) -> None:
        self.now = 0.0
        self._last = time.monotonic()

    def tick(self) -> None:
        time.sleep(_POLL_SECONDS)
        last, self._last = self._last, time.monotonic()
        self.now += min(self._last - last, _MAX_TICK_SECONDS)


class Supervisor:
    def __init__(self, replicas: Sequence[Replica]) -> None:
        self._replicas = replicas

    def run(self, signals: StopSignals, handlers: SupervisorSignals) -> None:
        replicas, clock = self._replicas, RunningTime()
        try:
            while not signals.received and not any(each.failure for each in replicas):
                for each in replicas:
                    each.keep_running(clock.now, lambda: signals.received)
                handlers.update()
                clock.tick()
            failures = [each.failure for each in replicas]  # the cause comes before what goes wrong during the stop
            for each in replicas:
                each.request_stop(clock.now)
            while any(each.process for each in replicas):
                clock.tick()
                for each in replicas:
                    each.keep_stopping(clock.now)
        finally:  # a second Ctrl-C, for example
            for each in replicas:
                each.kill()
        for failure in filter(None, failures + [each.failure for each in replicas]):
            raise (UsageError if failure.cause is ExitCause.USAGE else CommandError)(failure.text)

    # For the threads of the HTTP server

    def read_healths(self) -> list[Health]:
        return [health for each in self._replicas for health in each.read_healths()]

    def count_restarts(self) -> int:
        return sum(each.restarts for each in self._replicas)

    def collect_registries(self) -> dict[int, Sequence[Any]]:
        """Return the default registry of each process that answers in time."""
        processes = {each.number: each.process for each in self._replicas if each.is_responsive}
        futures = {number: each.request_metrics() for number, each in processes.items() if each and each.status}
        wait(futures.values(), _METRICS_TIMEOUT)
        return {number: future.result() for number, future in futures.items() if future.done()}
