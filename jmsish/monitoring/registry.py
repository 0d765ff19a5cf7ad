"""Collects prometheus-client's default registry, so that a slow collector hides no other metric."""

from __future__ import annotations

import logging
import os
import threading
from typing import Final

from prometheus_client import REGISTRY, CollectorRegistry, Histogram
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from jmsish.monitoring.collector_runner import CollectorRunner, Result

_log = logging.getLogger("jmsish.app")

COLLECT_SECONDS = 5.0  # half of Prometheus's default timeout
"""A collector that has run for this long is stuck, and the others no longer wait for it."""
_GRACE_SECONDS: Final = 1.0  # lets those others still make their scrape

_runner = CollectorRunner()
_lock = threading.Lock()
_late: dict[Collector, Result] = {}
"""The collections that have missed their scrape. No second one starts beside them."""
_reported: set[Collector] = set()


def collect_registry() -> list[Metric]:
    """Return the metrics that are ready in time. A collector that is later than that is served by the next scrape."""
    # The registry has no public way to list its collectors.
    collectors = list(getattr(REGISTRY, "_collector_to_names", [REGISTRY]))
    with _lock:
        earlier = {each: _late.pop(each) for each in collectors if each in _late}
    running = {each: result for each, result in earlier.items() if not result.done()}
    # Those that have been late go last, where they delay no other. Histograms go first: their many samples would age
    # a session that a gauge has abandoned, until only a full garbage collection could free it.
    in_order = sorted(collectors, key=lambda each: (each in _reported, type(each) is not Histogram))
    due = [each for each in in_order if each not in running]
    started = _runner.run(due, COLLECT_SECONDS + _GRACE_SECONDS, stuck_after=COLLECT_SECONDS)
    metrics = list(CollectorRegistry(target_info=REGISTRY.get_target_info()).collect())
    ready = []
    for collector in collectors:
        result = running.get(collector) or started[collector]
        if not result.done():
            _keep_for_next_scrape(collector, result)
            result = earlier.get(collector, result)
        if result.done():
            ready.append(result)
    return metrics + [metric for result in ready for metric in result.result()]


def _keep_for_next_scrape(collector: Collector, result: Result) -> None:
    with _lock:
        _late[collector] = result
    if collector not in _reported:
        _reported.add(collector)
        _log.warning("%r was not collected in %g s, so its metrics are late or missing", collector, COLLECT_SECONDS)


def _reset_after_fork() -> None:
    """Forget the parent's threads, which do not exist in the child."""
    global _runner, _lock
    _runner = CollectorRunner()
    _lock = threading.Lock()
    _late.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
