"""Runs the application's metrics collectors in turn, on a thread that lasts.

Collectors often query a database, on a connection that they share or that belongs to their thread. So a second thread
is used only while a collector is stuck on the first, and it is kept for the next time.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from time import monotonic
from typing import NamedTuple

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

Result = Future[list[Metric]]


class _Job(NamedTuple):
    collector: Collector
    result: Result


class CollectorRunner:
    """A queue of collectors. Its methods are safe from any thread."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._waiting: deque[_Job] = deque()
        self._jobs: list[_Job | None] = []  # what each thread is running
        self._current: _Job | None = None  # the running job that is not stuck
        self._started_at = 0.0

    def submit(self, collector: Collector) -> Result:
        """Queue a collector for the next ``run``."""
        job = _Job(collector, Result())
        with self._changed:
            self._waiting.append(job)
        return job.result

    def run(self, timeout: float, stuck_after: float) -> None:
        """Wait until each collector has finished or is stuck. After the timeout, they go on in the background."""
        deadline = monotonic() + timeout
        with self._changed:
            self._start_next()
            while self._current is not None:
                now = monotonic()
                stuck_at = self._started_at + stuck_after
                if now >= stuck_at:
                    self._current = None
                    self._start_next()
                elif now >= deadline:
                    return
                else:
                    self._changed.wait(min(stuck_at, deadline) - now)

    def _start_next(self) -> None:
        """Give the next job to the first idle thread, unless it is still another job's turn."""
        if self._current is None and self._waiting:
            if None not in self._jobs:
                index = len(self._jobs)
                threading.Thread(target=self._serve, args=[index], name="jmsish-collector", daemon=True).start()
                self._jobs.append(None)
            self._current = self._waiting.popleft()
            self._jobs[self._jobs.index(None)] = self._current
            self._started_at = monotonic()
        self._changed.notify_all()

    def _serve(self, index: int) -> None:
        while True:
            with self._changed:
                while (job := self._jobs[index]) is None:
                    self._changed.wait()
            _collect(job)
            with self._changed:
                self._jobs[index] = None
                if self._current is job:
                    self._current = None
                self._start_next()


def _collect(job: _Job) -> None:
    _close_old_django_connections()
    try:
        job.result.set_result(list(job.collector.collect()))
    except BaseException as error:
        job.result.set_exception(error)
    _close_old_django_connections()


def _close_old_django_connections() -> None:
    """Do what Django does around a request. Otherwise the thread would keep a pooled or broken connection for ever."""
    if (database := sys.modules.get("django.db")) is not None:
        with suppress(Exception):  # Django may be imported without being configured
            database.close_old_connections()
