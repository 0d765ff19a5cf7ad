"""Sends outbox rows to the broker in order, and decides which of them can never be sent.

A batch is sent in one broker transaction. If that fails, or the broker has no transactions, each row is confirmed
before the next is sent. Sends cannot be pipelined outside a transaction: a full queue might refuse one row and accept
the next.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter

from jmsish._api.arguments import to_destination
from jmsish.app.settings import ConnectionSettings
from jmsish.client.errors import is_unroutable
from jmsish.codec import conditions
from jmsish.contrib.rows import send_row
from jmsish.contrib.storage import Row, describe_error
from jmsish.errors import (
    InvalidDestinationError,
    JMSError,
    JMSSecurityError,
    MessageFormatError,
    OperationTimeoutError,
    SendRejectedError,
    UnsupportedFeatureError,
)
from jmsish.sync.concurrency import Event
from jmsish.sync.pool import CachingSession, SharedConnection

_log = logging.getLogger("jmsish.app")

MISSING_GRACE = 3.0
"""Seconds for which a destination must stay missing or forbidden. A queue that changes nodes is briefly missing."""

# These conditions blame the message, not the broker's state (AMQP 2.8.15).
_INVALID_MESSAGE = (conditions.DECODE_ERROR, conditions.INVALID_FIELD, conditions.NOT_ALLOWED)
_MAX_MISSING_DESTINATIONS = 1000
_POLL_SECONDS = 0.1


@dataclass
class Progress:
    """The rows whose outcome is known, but is not yet recorded in the database."""

    sent: list[int] = field(default_factory=list)
    unsendable: list[tuple[Row, str]] = field(default_factory=list)


class RowSender:
    """The relay's connection to the broker.

    ``on_stalled`` is called repeatedly while a confirmation is late, with a description once it is overdue.
    """

    def __init__(
        self,
        settings: ConnectionSettings,
        max_pause: float | None,
        stopping: Event,
        on_stalled: Callable[[str | None], None],
    ) -> None:
        self.connection = SharedConnection(settings)
        self._max_pause = max_pause
        self._stopping = stopping
        self._on_stalled = on_stalled
        self._sessions: dict[bool, CachingSession] = {}  # by whether they are transacted
        self._unbatched_through = 0  # the last row of a batch that failed
        self._missing: dict[str, float] = {}  # since when each destination has been missing or forbidden
        self._refused: tuple[int, float] | None = None  # the row that its target refuses, and since when

    def send(self, rows: Sequence[Row], progress: Progress, seconds: float) -> None:
        """Send the first rows, for about ``seconds`` at most, and add their outcomes to ``progress``.

        Raises:
            JMSError: The next row must wait, because the broker is down or its target is full.
        """
        if len(rows) > 1 and rows[0].id > self._unbatched_through and self._send_batch(rows):
            progress.sent += [row.id for row in rows]
            for destination in self._missing.keys() & {row.destination for row in rows}:
                del self._missing[destination]
            return
        deadline = time.monotonic() + seconds
        for row in rows:
            try:
                self._send_confirmed(row)
            except (JMSError, TypeError, ValueError) as error:
                if not self._is_permanent(row, error):
                    raise
                progress.unsendable.append((row, describe_error(error)))
            else:
                progress.sent.append(row.id)
                self._missing.pop(row.destination, None)
            self._refused = None
            if time.monotonic() > deadline or self._stopping.is_set():
                return

    def _send_batch(self, rows: Sequence[Row]) -> bool:
        """Send rows in one transaction. Return False if they must be sent one by one instead."""
        try:
            pooled = self._session(transacted=True)
            with pooled.session.transaction():
                for destination, group in groupby(rows, attrgetter("destination")):
                    producer = pooled.producer(to_destination(destination))
                    for row in group:
                        send_row(producer, row)
        except (JMSError, TypeError, ValueError) as error:
            if failed := self._sessions.pop(True, None):
                failed.close()
            self._unbatched_through = rows[-1].id
            if not self.connection.is_connected:
                raise
            _log.debug("sending %d outbox rows one by one: %s", len(rows), error)
            return False
        pooled.trim()
        return True

    def _send_confirmed(self, row: Row) -> None:
        """Send a row and wait for as long as the connection lives: after a timeout, each retry would add a copy."""
        destination = to_destination(row.destination)
        producer = self._session(transacted=False).producer(destination)
        outcome: Future[BaseException | None] = Future()
        send_row(producer, row, lambda _, error: outcome.set_result(error))
        overdue_at = time.monotonic() + self.connection.settings.timeout
        while not wait([outcome], _POLL_SECONDS).done:
            problem = f"the broker has not confirmed {row.message_id} to {destination}, which may be full"
            is_overdue = time.monotonic() > overdue_at
            if self._stopping.is_set() and is_overdue:
                raise OperationTimeoutError(problem, outcome_unknown=True)
            self._on_stalled(problem if is_overdue else None)
        is_published = destination.is_topic or destination.name.startswith("/exchanges/")
        # RabbitMQ reports a publication without subscribers, which other brokers accept.
        if (error := outcome.result()) is not None and not (is_published and is_unroutable(error)):
            raise error

    def _session(self, transacted: bool) -> CachingSession:
        pooled = self._sessions.get(transacted)
        if pooled is None or pooled.session.is_closed:
            if pooled is not None:
                pooled.close()
            pooled = self._sessions[transacted] = CachingSession(self.connection.get().create_session(transacted))
        return pooled

    def _is_permanent(self, row: Row, error: JMSError | TypeError | ValueError) -> bool:
        """Return whether a row should be set aside. In case of doubt, it waits."""
        if getattr(error, "condition", None) == conditions.MESSAGE_SIZE_EXCEEDED:
            return True
        if getattr(error, "scope", None) == "connection" or not self.connection.is_connected:
            self._missing.clear()
            self._refused = None
            return False
        if isinstance(error, (MessageFormatError, UnsupportedFeatureError, TypeError, ValueError)):
            return True
        now = time.monotonic()
        if isinstance(error, (InvalidDestinationError, JMSSecurityError)) or error.condition in _INVALID_MESSAGE:
            return self._has_been_missing(row.destination, now)
        if self._refused is None or self._refused[0] != row.id:
            self._refused = row.id, now
        # A target that is full cannot be told from one that this message will never fit.
        is_refusal = isinstance(error, SendRejectedError) or error.condition is not None
        return is_refusal and self._max_pause is not None and now - self._refused[1] >= self._max_pause

    def _has_been_missing(self, destination: str, now: float) -> bool:
        """Record a refusal. The grace period is per destination, so that a thousand rows for it wait only once."""
        since = self._missing.setdefault(destination, now)
        if len(self._missing) > _MAX_MISSING_DESTINATIONS:
            del self._missing[next(iter(self._missing))]
        return now - since >= MISSING_GRACE

    def close(self) -> None:
        with suppress(JMSError):
            self.connection.close()
