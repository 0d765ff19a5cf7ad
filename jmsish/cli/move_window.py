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
from jmsish.cli.move_source import MoveFilter, send_options
from jmsish.cli.output import print_error
from jmsish.engine.delivery import Delivery

_LONG_MOVE_SECONDS = 5.0
_MIN_MESSAGES_FOR_HINT = 100


class _Send(NamedTuple):
    original: Delivery
    target: str
    outcome: Future[BaseException | None]


class SendWindow:
    """Keeps a number of sends unconfirmed. The end of its block waits for them, even after an error.

    Args:
        size: The value of ``--window``. Without one, no message can overtake a refused one.
        timeout: The seconds to wait for the next confirmation.
        acknowledge: Removes messages from the source.
        moved: Gets the number of confirmed copies for each target.

    Attributes:
        sent: The number of copies that have been sent.
    """

    def __init__(
        self,
        size: int | None,
        timeout: float,
        move_filter: MoveFilter,
        acknowledge: Callable[[Sequence[Delivery]], None],
        moved: Counter[str],
    ) -> None:
        self.sent = 0
        self._size = size or 1
        self._timeout = timeout
        self._filter = move_filter
        self._acknowledge = acknowledge
        self._moved = moved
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
        return not self._sends

    def send(self, producer: jmsish.MessageProducer, copy: jmsish.Message, original: Delivery) -> None:
        """Send a copy, and wait until there is room for another. Raise `CommandError` if any send has failed."""
        target = str(producer.destination)
        try:
            outcome = start_send(producer, copy, **send_options(copy))
        except jmsish.JMSError as error:
            raise self._describe_failure(target, error) from error
        self._sends.append(_Send(original, target, outcome))
        self.sent += 1
        # The copy can come back to the source before its confirmation arrives.
        self._filter.record_sent(copy)
        if len(self._sends) >= self._size or self._sends[0].outcome.done():
            self._settle_oldest()
        if self.sent >= _MIN_MESSAGES_FOR_HINT and monotonic() >= self._hint_at:
            self._hint_at = float("inf")
            print_error("this move waits for each message; --window 100 is faster, and --help says what it risks")

    def drain(self) -> None:
        """Wait for all sends, and then raise the first failure. The target may have accepted later copies."""
        failures = []
        while self._sends:
            try:
                self._settle_oldest()
            except CommandError as error:
                failures.append(error)
        if failures:
            raise failures[0]

    def _settle_oldest(self) -> None:
        """Wait for the oldest send, and acknowledge its original with those of the confirmed sends that follow."""
        sends = self._sends
        oldest = sends.popleft()
        try:
            await_confirmation(oldest.outcome, self._timeout)
        except (jmsish.JMSError, CommandError) as error:
            # Outcomes are reported in order, so each later send would only wait for another timeout.
            if not oldest.outcome.done():
                sends.clear()
            raise self._describe_failure(oldest.target, error) from error
        confirmed = [oldest]
        while sends and sends[0].outcome.done() and sends[0].outcome.result() is None:
            confirmed.append(sends.popleft())
        self._moved.update(each.target for each in confirmed)
        self._acknowledge([each.original for each in confirmed])

    def _describe_failure(self, target: str, error: Exception) -> CommandError:
        return CommandError(f"cannot move to {target}: {error}; the rest remain on {self._filter.queue}")
