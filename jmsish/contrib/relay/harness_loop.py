"""The relay's loop under a test harness, which must know when no row can be sent.

Any connection may commit a row at any time, so only a pass that begins after the question can answer it. The passes
are those of production; only the waits between them differ.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent.futures import Future

from jmsish._util.harness import HarnessHooks
from jmsish.contrib.relay.loop import RelayLoop, RelaySettings
from jmsish.contrib.storage import Row, Storage
from jmsish.errors import JMSError, OperationTimeoutError

_POLL_SECONDS = 0.1
_HOUSEKEEPING_DELAY = 0.5
_RETRY_SECONDS = 0.005
_REFUSED_PASSES = 2  # due and ordinary rows take turns to go first, and only one kind may be refused


class HarnessRelayLoop(RelayLoop):
    """A relay whose refusals last on the harness's clock, and which reports when it is idle."""

    def __init__(self, open_storage: Callable[[], Storage], settings: RelaySettings, harness: HarnessHooks) -> None:
        if (check := getattr(open_storage(), "check_test_database", None)) is not None:  # only Django sets one up
            check()
        self._harness = harness
        self._requested: Future[float] | None = None
        self._checking: Future[float] | None = None
        self._refused_passes = 0
        self._is_count_stale = False
        super().__init__(open_storage, settings, harness.timer_clock)

    def check_idle(self) -> Future[float]:
        """Have the outbox read again. Once no row can be sent, the result is the time at which that may change."""
        request = self._requested = Future()
        self.wake()
        return request

    def _run(self) -> None:
        self.connection = self._sender.connection
        self._harness.add_relay(self)  # before the first send, which the harness may have to duplicate
        super()._run()

    def _run_housekeeping(self) -> None:
        # Its connection and first queries would take a fifth of a short test. _answer counts when rows are left.
        self._housekeeping.counted.set()
        self.stopping.wait(_HOUSEKEEPING_DELAY)
        super()._run_housekeeping()

    def _relay_until_stopped(self) -> None:
        while not self.stopping.is_set():
            try:
                self._begin_pass()
                if self._run_pass():
                    self._refused_passes = 0
                    continue
                is_idle = self._sender.has_tried_all
            except Exception as error:
                self._report(error)
                self._refused_passes = self._refused_passes + 1 if self._is_refusal(error) else 0
                is_idle = self._refused_passes >= _REFUSED_PASSES
            if self._wakeup.wait(0) or self.stopping.is_set():
                continue
            if is_idle:
                self._answer()
            is_awaited = self._requested is not None and not self._requested.done()
            self._wakeup.wait(_RETRY_SECONDS if is_awaited else _POLL_SECONDS)

    def _begin_pass(self) -> None:
        self._wakeup.wait(0)  # this pass serves every wake-up so far
        self._poll_at = -math.inf
        requested = self._requested
        if requested is not self._checking and self._sender.retry_refused():
            self._checking = requested
            self._refused_passes = 0
            if not self._lease.is_owned:  # its owner may just have stopped
                self._lease.renew_at = -math.inf

    def _is_refusal(self, error: Exception) -> bool:
        """Return whether an error would recur for as long as the broker's queues stay as they are."""
        is_answer = isinstance(error, JMSError) and not isinstance(error, OperationTimeoutError)
        return is_answer and self.connection.is_connected and getattr(error, "scope", None) != "connection"

    def _answer(self) -> None:
        if self._checking is None or self._checking.done():
            return
        if self._is_count_stale or self._problem is not None:  # the test may read the relay's health next
            self._is_count_stale = False
            self._housekeeping.count(self._database)
        due = self._reader.next_due
        self._checking.set_result(min(math.inf if due is None else due / 1000, self._sender.refusals.next_verdict))

    def _on_set_aside(self, row: Row, reason: str) -> None:
        super()._on_set_aside(row, reason)
        self._is_count_stale = True
        self._harness.on_set_aside(f"the relay has set aside message {row.message_id} to {row.destination}: {reason}")
