"""Sends the copies of a move that has no transactions, and acknowledges each original once its copy is confirmed."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import NamedTuple

import jmsish
from jmsish._util.time import monotonic
from jmsish.cli.connection import await_confirmation, start_send
from jmsish.cli.errors import CommandError
from jmsish.cli.move.source import MoveFilter, send_options
from jmsish.cli.output import print_error
from jmsish.engine.delivery import Delivery

_LONG_MOVE_SECONDS = 5.0
_MIN_MESSAGES_FOR_HINT = 100
_MAX_WINDOW_BYTES = 16 << 20


class _Send(NamedTuple):
    original: Delivery
    target: str
    outcome: Future[BaseException | None]


class SendWindow:
    """Keeps a number of sends unconfirmed. The end of its block waits for them, even after an error.

    Args:
        size: The value of ``--window``, to which the window grows by one for each confirmed send. Without a value, no
            message can overtake a refused one.
        timeout: The seconds to wait for the next confirmation.
        acknowledge: Removes messages from the source.
        moved: Gets the number of confirmed copies for each target.

    Attributes:
        count: The number of copies that have been added.
    """

    def __init__(
        self,
        size: int | None,
        timeout: float,
        move_filter: MoveFilter,
        acknowledge: Callable[[Sequence[Delivery]], None],
        moved: Counter[str],
    ) -> None:
        self.count = 0
        self._size = size or 1
        self._timeout = timeout
        self._filter = move_filter
        self._acknowledge = acknowledge
        self._moved = moved
        self._unsent: list[tuple[jmsish.MessageProducer, jmsish.Message, Delivery]] = []
        self._unsent_bytes = 0
        self._sends: deque[_Send] = deque()
        self._hint_at = monotonic() + _LONG_MOVE_SECONDS if size is None else float("inf")

    def __enter__(self) -> SendWindow:
        return self

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            self.drain()
        elif isinstance(error, Exception):
            # The first error says more.
            with suppress(CommandError, jmsish.JMSError):
                self.drain()

    @property
    def is_empty(self) -> bool:
        return not (self._unsent or self._sends)

    def add(self, producer: jmsish.MessageProducer, copy: jmsish.Message, original: Delivery) -> None:
        """Have a copy sent, and wait until there is room for another. Raise `CommandError` if a send fails."""
        self._unsent.append((producer, copy, original))
        self._unsent_bytes += len(original.payload)
        self.count += 1
        # Start small, because each original that a refusing target leaves behind comes nearer to its delivery limit.
        size = min(self._size, 1 + self._moved.total())
        # Half a window goes out together, which saves writes here and in the broker. The other half stays in flight.
        half = len(self._unsent)
        if 2 * half >= size or 2 * self._unsent_bytes >= _MAX_WINDOW_BYTES:
            self._send()
            self._settle(keep=min(half, size // 2))
        if self.count >= _MIN_MESSAGES_FOR_HINT and monotonic() >= self._hint_at:
            self._hint_at = float("inf")
            print_error("this move waits for each message; --window 100 is faster, and --help says what it risks")

    def drain(self) -> None:
        """Send all copies, and wait for them. Raise `CommandError` if a send fails."""
        try:
            self._send()
        finally:
            self._settle(keep=0)

    def _send(self) -> None:
        """Send the waiting copies. After a failure, the rest are dropped, and their originals stay on the source."""
        unsent, self._unsent = self._unsent, []
        self._unsent_bytes = 0
        for producer, copy, original in unsent:
            target = str(producer.destination)
            try:
                outcome = start_send(producer, copy, **send_options(copy))
            except jmsish.JMSError as error:
                raise self._describe_failure(target, error) from error
            self._sends.append(_Send(original, target, outcome))
            # The copy can come back to the source before its confirmation arrives.
            self._filter.record_sent(copy)

    def _settle(self, keep: int) -> None:
        """Wait for all but the latest sends, and acknowledge the confirmed ones. Then raise the first failure."""
        confirmed: list[Delivery] = []
        failure: tuple[str, Exception] | None = None
        while len(self._sends) > keep:
            original, target, outcome = self._sends.popleft()
            try:
                await_confirmation(outcome, self._timeout)
            except (jmsish.JMSError, CommandError) as error:
                failure = failure or (target, error)
                # Outcomes are reported in order, so each later send would only wait for another timeout.
                if not outcome.done():
                    self._sends.clear()
            else:
                confirmed.append(original)
                self._moved[target] += 1
        if confirmed:
            self._acknowledge(confirmed)
        if failure is not None:
            target, cause = failure
            raise self._describe_failure(target, cause) from cause

    def _describe_failure(self, target: str, error: Exception) -> CommandError:
        return CommandError(f"cannot move to {target}: {error}; the rest remain on {self._filter.queue}")
