"""Transacted traffic for crash tests, with a record of every message.

A producer and a consumer work in transactions of `BATCH` messages and retry after any error. A commit ends in one of
three ways:

- Success: the sent messages arrive exactly once, and the received ones are not redelivered.
- Failure: no sent message arrives, and the received ones are redelivered.
- In doubt: one of the above holds for the whole batch.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

import jmsish

BATCH = 5
TIMEOUTS = {"connect_timeout": 20, "request_timeout": 20, "close_timeout": 5, "send_timeout": 20}
RETRY_DELAY = 0.3
"""Seconds between attempts, which leaves CPU time to a starting broker."""
RECONNECT_TIMEOUT = 60.0
"""Seconds allowed for reconnecting."""


class RecoveryTimeout(Exception):
    """The broker did not recover in time."""


@dataclass
class CommitLog:
    """The result of every commit, by message number."""

    sent: set[int] = field(default_factory=set)
    not_sent: set[int] = field(default_factory=set)
    sent_in_doubt: list[frozenset[int]] = field(default_factory=list)
    consumed: Counter[int] = field(default_factory=Counter)
    consumed_in_doubt: list[frozenset[int]] = field(default_factory=list)
    interruptions: Counter[str] = field(default_factory=Counter)
    """Error counts by exception type."""
    failure: BaseException | None = None
    """The unexpected exception that ended a worker."""

    def violations(self) -> list[str]:
        """Describe each broken guarantee. Call this once the queue is empty."""
        in_doubt = Counter(number for batch in self.consumed_in_doubt for number in batch)
        arrived = set(self.consumed) | set(in_doubt)
        found = [f"{number} was lost" for number in sorted(self.sent - arrived)]
        found += [f"{number} arrived although its commit failed" for number in sorted(self.not_sent & arrived)]
        # A duplicate after an in-doubt commit looks like a legitimate redelivery, so it is not counted.
        found += [f"{number} was consumed {times} times" for number, times in self.consumed.items() if times > 1]
        for batch in self.sent_in_doubt:
            if batch & arrived not in (frozenset(), batch):
                found.append(f"partial commit: {sorted(batch & arrived)} of {sorted(batch)} arrived")
        if self.failure is not None:
            found.append(f"a worker failed: {type(self.failure).__name__}: {self.failure}")
        return found

    def record_error(self, error: jmsish.JMSError) -> None:
        """Count the error and pause, as an application would."""
        self.interruptions[type(error).__name__] += 1
        threading.Event().wait(RETRY_DELAY)


class Load:
    """Runs the producer and the consumer on separate connections."""

    def __init__(self, url: str, queue: str) -> None:
        self.log = CommitLog()
        self._url = url
        self._queue = queue
        self._stopping = threading.Event()
        self._progress = threading.Condition()
        self._next = 0
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Load:
        for work in (self._produce, self._consume):
            thread = threading.Thread(target=self._run_worker, args=(work,), name=work.__name__, daemon=True)
            thread.start()
            self._threads.append(thread)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(2 * RECONNECT_TIMEOUT)
            assert not thread.is_alive(), f"{thread.name} hangs"

    def wait_for(self, messages: int) -> None:
        """Wait until `messages` more messages have been consumed and committed."""
        goal = self._total() + messages
        with self._progress:
            ok = self._progress.wait_for(lambda: self._total() >= goal or self.log.failure, 2 * RECONNECT_TIMEOUT)
        if not ok or self.log.failure is not None:
            raise RecoveryTimeout(f"consumed {self._total()} of {goal} messages: {self.log.failure or 'timed out'}")

    def _total(self) -> int:
        return sum(self.log.consumed.values())

    def _run_worker(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:
            with self._progress:
                self.log.failure = error
                self._progress.notify_all()

    def _produce(self) -> None:
        worker = Worker(self._url, self._queue, self.log, sends=True)
        log = self.log
        while not self._stopping.is_set():
            batch = frozenset(range(self._next, self._next + BATCH))
            self._next += BATCH
            try:
                session = worker.session()
                for number in sorted(batch):
                    worker.producer.send(f"{number}")
                session.commit()
                log.sent |= batch
            except jmsish.TransactionInDoubtError as error:
                log.sent_in_doubt.append(batch)
                log.record_error(error)
            except jmsish.JMSError as error:
                log.not_sent |= batch
                log.record_error(error)
        worker.close()

    def _consume(self) -> None:
        """Consume until the producer has stopped and the queue is empty."""
        worker = Worker(self._url, self._queue, self.log, sends=False)
        log = self.log
        while True:
            batch: set[int] = set()
            try:
                session = worker.session()
                last = self._stopping.is_set() and not self._threads[0].is_alive()
                while len(batch) < BATCH:
                    message = worker.consumer.receive(timeout=3 if last else 0.2)
                    if message is None:
                        break
                    batch.add(int(message.body))
                session.commit()
            except jmsish.TransactionInDoubtError as error:
                log.consumed_in_doubt.append(frozenset(batch))
                log.record_error(error)
                continue
            except jmsish.JMSError as error:
                log.record_error(error)
                continue
            with self._progress:
                log.consumed.update(batch)
                self._progress.notify_all()
            if last and not batch:
                break
        worker.close()


class Worker:
    """A transacted session with a producer or a consumer, reopened after a connection failure."""

    def __init__(self, url: str, queue: str, log: CommitLog, *, sends: bool) -> None:
        self._url = url
        self._sends = sends
        self._pause = threading.Event()
        self._queue = queue
        self._log = log
        self._connection: Any = None
        self._session: Any = None
        self.producer: Any = None
        self.consumer: Any = None

    def session(self) -> jmsish.Session:
        """Return the session, reconnecting first if it is closed."""
        deadline = monotonic() + RECONNECT_TIMEOUT
        while self._session is None or self._session.is_closed:
            try:
                self._open()
            except jmsish.JMSError as error:
                self.close()
                if monotonic() > deadline:
                    raise RecoveryTimeout(str(error)) from error
                self._pause.wait(RETRY_DELAY)
        session: jmsish.Session = self._session
        return session

    def _open(self) -> None:
        self.close()
        self._connection = jmsish.connect(self._url, **TIMEOUTS)
        self._session = self._connection.create_session(transacted=True)
        queue = self._session.create_queue(self._queue)
        if self._sends:
            self.producer = self._session.create_producer(queue)
        else:
            self.consumer = self._session.create_consumer(queue, prefetch=10)

    def close(self) -> None:
        connection, self._connection, self._session = self._connection, None, None
        if connection is not None:
            try:
                connection.close()
            except jmsish.JMSError as error:
                self._log.record_error(error)
