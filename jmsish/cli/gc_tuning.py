"""Keeps garbage collection pauses short in a standalone broker.

A full collection stops all threads for 100 to 200 ms at 5,000 connections and rarely finds anything: the broker
leaves no reference cycles, although an authenticator or a library might.

Objects that exist at startup or survive a couple of collections are therefore frozen (``gc.freeze``). A collection then
scans only recent objects, which takes a few milliseconds at most and frees short-lived cycles. To catch long-lived
cycles, the tuner periodically compares allocated memory with an estimate based on the broker's connections, links and
messages. Memory above that estimate is called unexplained. If it exceeds an allowance (initially `ALLOWANCE`), the
tuner runs a full collection once the process is idle, or immediately at four times the allowance. If that collection
frees little, the allowance doubles.

These settings affect the whole process, so an embedded broker does not apply them.
"""

from __future__ import annotations

import gc
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic, process_time
from types import TracebackType
from typing import Final, Self

__all__ = ["GCTuner", "without_collection"]

_log = logging.getLogger("jmsish.broker")

THRESHOLDS: Final = (500, 2, 10)
"""Thresholds for `gc.set_threshold`. They are low because an object that the collector counts can hold 100 messages."""

CHECK_SECONDS: Final = 30.0

ALLOWANCE: Final = 500_000
"""Initial allowance of unexplained memory, in the blocks of `sys.getallocatedblocks`: about 50 MB."""

URGENT_FACTOR: Final = 4
"""Multiple of the allowance at which a full collection runs even under load."""

IDLE_CPU_SHARE: Final = 0.05
"""The process counts as idle if it used less than this share of a CPU since the last check."""

MIN_FREED_SHARE: Final = 0.5
"""A full collection was worthwhile if it freed at least this share of the unexplained memory."""


@contextmanager
def without_collection() -> Iterator[None]:
    """Turn the collector off while a block creates long-lived objects, and then freeze them."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


class GCTuner:
    """Context manager that applies the tuning. Call `check` every `CHECK_SECONDS` while it is active.

    ``estimate_blocks`` returns the number of memory blocks that the broker's contents account for.
    """

    def __init__(self, estimate_blocks: Callable[[], int], *, allowance: int = ALLOWANCE) -> None:
        self._estimate_blocks = estimate_blocks
        self._allowance = allowance
        self._baseline_blocks = self._baseline_estimate = 0
        self._checked_at = self._cpu_time = 0.0
        self._saved_thresholds = gc.get_threshold()
        self._in_full_collection = False
        """Set during a full collection, so that another thread does not freeze objects before they are scanned."""

    def __enter__(self) -> Self:
        gc.callbacks.append(self._on_collection)
        gc.set_threshold(*THRESHOLDS)
        gc.collect()
        self._reset_baseline()
        self._checked_at, self._cpu_time = monotonic(), process_time()
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        gc.callbacks.remove(self._on_collection)
        gc.set_threshold(*self._saved_thresholds)
        gc.unfreeze()

    def _on_collection(self, phase: str, info: dict[str, int]) -> None:
        """Freeze the objects that survived a collection. Runs in whichever thread triggered the collection."""
        if phase == "stop" and info["generation"] > 0 and not self._in_full_collection:
            gc.freeze()

    def check(self) -> None:
        """Run a full collection if too much memory is unexplained."""
        is_idle = self._is_idle()
        excess = sys.getallocatedblocks() - self._baseline_blocks
        if excess > self._allowance:
            excess -= self._estimate_blocks() - self._baseline_estimate
        if excess > self._allowance * (1 if is_idle else URGENT_FACTOR):
            self._collect_all(excess)

    def _is_idle(self) -> bool:
        now, cpu_time = monotonic(), process_time()
        share = (cpu_time - self._cpu_time) / max(now - self._checked_at, 1e-6)
        self._checked_at, self._cpu_time = now, cpu_time
        return share < IDLE_CPU_SHARE

    def _collect_all(self, excess: int) -> None:
        before = sys.getallocatedblocks()
        self._in_full_collection = True
        try:
            gc.unfreeze()
            unreachable = gc.collect()
        finally:
            self._in_full_collection = False
            gc.freeze()
        freed = before - sys.getallocatedblocks()
        _log.info(
            "full garbage collection found %d unreachable objects (%d memory blocks were unexplained)",
            unreachable,
            excess,
        )
        if freed < excess * MIN_FREED_SHARE:
            self._allowance *= 2
        self._reset_baseline()

    def _reset_baseline(self) -> None:
        self._baseline_blocks, self._baseline_estimate = sys.getallocatedblocks(), self._estimate_blocks()
