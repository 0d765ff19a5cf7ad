"""A source queue, a target queue, and the accounting of the messages that a worker moves between them."""

import threading
import time
from collections import Counter
from dataclasses import dataclass, field

import jmsish
from tests.interop.support import TIMEOUT, drain, fill, wait_until

POISON_FAILURES = 25
"""Above the default delivery limits of Artemis (10) and quorum queues (20). The other brokers have no limit, so the
handler stops failing after this many attempts."""


class PoisonError(Exception):
    """The handler cannot process a message."""


@dataclass
class Audit:
    """The bodies found on each queue at the end of a test."""

    processed: list = field(default_factory=list)
    queued: list = field(default_factory=list)
    dead_lettered: list = field(default_factory=list)

    @property
    def found(self):
        return Counter(self.processed + self.queued + self.dead_lettered)

    @property
    def duplicates(self):
        return [body for body, count in self.found.items() if count > 1]


class Pipeline:
    """The job of a worker: receive from `source`, call `handle`, send the result to `target`, and `report` errors."""

    def __init__(self, server, *, target="plain", url=None, name="worker"):
        self.name = name
        self.server = server
        self.url = url or server.url
        self.source = server.create_queue()
        self.target = server.create_queue(target)
        self._target_readable = target in ("plain", "full")
        self.dead_letter = None  # set by a worker that has its own dead-letter queue
        self.inputs = []
        self.poison = set()
        self.handled = set()
        self.failures = Counter()
        self.errors = []
        self._pause_at = None
        self._resumed = threading.Event()

    def __str__(self):
        return f"{self.name}: {len(self.handled)} of {len(self.inputs)} handled, last errors: {self.errors[-3:]}"

    def feed(self, count):
        """Put messages on the source queue and return their bodies, which are unique across pipelines."""
        bodies = [f"{self.source.name}-{len(self.inputs) + number:04}" for number in range(count)]
        fill(self.url, self.source, bodies)
        self.inputs += bodies
        return bodies

    def handle(self, body):
        if body in self.poison and self.failures[body] < POISON_FAILURES:
            self.failures[body] += 1
            raise PoisonError(body)
        self.handled.add(body)
        if self._pause_at is not None and len(self.handled) >= self._pause_at:
            self._resumed.wait(TIMEOUT)
        return body

    def report(self, error):
        self.errors.append(error)

    def pause_after(self, count):
        """Block the handler once it has seen `count` more messages, so that it cannot finish ahead of a failure."""
        self._resumed.clear()
        self._pause_at = len(self.handled) + count

    def wait_until_paused(self):
        wait_until(lambda: len(self.handled) >= self._pause_at, self)

    def resume(self):
        self._resumed.set()

    def wait_until_handled(self, timeout=TIMEOUT):
        wait_until(lambda: self.handled >= set(self.inputs) - self.poison, self, timeout)

    def audit(self):
        """Empty the queues and assert that no input is lost. Without `dead_letter`, poison messages may be."""
        audit = Audit()
        queues = [(self.source, audit.queued)]
        if self._target_readable:
            queues.append((self.target, audit.processed))
        if self.dead_letter:
            queues.append((self.dead_letter, audit.dead_lettered))
        if self.server.dead_letter_queue:
            queues.append((jmsish.Queue(self.server.dead_letter_queue), audit.dead_lettered))
        deadline = time.monotonic() + TIMEOUT
        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            consumers = [(session.create_consumer(queue), bodies) for queue, bodies in queues]
            while True:
                for consumer, bodies in consumers:
                    # The dead-letter queue also holds messages of other tests.
                    bodies += [body for body in drain(consumer) if body in self.inputs]
                lost = set(self.inputs) - set(audit.found) - set(() if self.dead_letter else self.failures)
                if not lost:
                    return audit
                assert time.monotonic() < deadline, f"{len(lost)} messages lost; {self}"
                time.sleep(0.05)


def interrupt(pipelines, failure, timeout=TIMEOUT):
    """Call `failure` while every pipeline is in the middle of a backlog, then wait until the backlog is handled."""
    for pipeline in pipelines:
        pipeline.pause_after(10)
        pipeline.feed(100)
    for pipeline in pipelines:
        pipeline.wait_until_paused()
    for pipeline in pipelines:
        pipeline.resume()
    time.sleep(0.01)  # Put some sends and commits in flight.
    failure()
    for pipeline in pipelines:
        pipeline.feed(5)  # Shows that the worker has reconnected, even if it had finished the backlog.
    for pipeline in pipelines:
        pipeline.wait_until_handled(timeout)
