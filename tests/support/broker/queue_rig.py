"""A standalone queue with fake consumers, for testing dispatch without connections."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from jmsish.broker.common.scheduler import Job, Timers
from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.queues.dispatch import Consumer, add_consumer, remove_consumer, request_messages, serve
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.queue import Arrival, Queue
from jmsish.broker.queues.settlement import Settlement
from jmsish.codec.states import MODIFIED_FAILED, MODIFIED_FAILED_UNDELIVERABLE


class FakeHost:
    """The minimal broker interface that a queue needs."""

    def __init__(self) -> None:
        self.time = 1_000_000.0
        self.woken: list[Queue] = []
        self.unfinished: list[Queue] = []
        self.expired_payloads: list[bytes] = []
        self.timers = Timers()
        self.settlement = Settlement()
        self.steps = 0

    def now(self) -> float:
        return self.time

    def wake(self, queue: Queue) -> None:
        self.woken.append(queue)

    def resume(self, queue: Queue) -> None:
        self.unfinished.append(queue)

    def start_job(self, job: Job) -> None:
        while job.run_batch(1):
            pass

    def schedule(self, due: float, queue: Queue) -> None:
        self.timers.add(due, queue)

    def expired(self, queue: Queue, entry: Entry) -> None:
        self.expired_payloads.append(entry.payload)

    def step(self) -> None:
        """Dispatch the woken queues, like one broker step."""
        self.steps += 1
        unfinished, self.unfinished = self.unfinished, []
        for queue in unfinished:
            queue.wake()
        while self.woken:
            woken, self.woken = self.woken, []
            for queue in woken:
                serve(queue, self.time)

    def run(self) -> None:
        """Step until no work remains."""
        self.step()
        while self.unfinished:
            self.step()

    def advance(self, seconds: float) -> None:
        self.time += seconds
        self.timers.fire_due(self.time)
        self.run()


class FakeConsumer(Consumer):
    """A consumer that records its deliveries."""

    def __init__(self, queue: Queue, credit: int = 0, *, session: object = None, **options: Any) -> None:
        super().__init__(id(self), queue, **options)
        if session is not None:
            self.session = session
        self.credit = credit
        self.held: list[Entry] = []
        self.browsed: list[str] = []
        self.drains = 0
        self.on_delivery: Callable[[FakeConsumer, Entry], None] | None = None
        add_consumer(self)
        if credit:
            request_messages(self)

    def can_take(self) -> bool:
        return self.credit > 0

    def is_output_blocked(self) -> bool:
        return False

    def deliver(self, entry: Entry) -> None:
        self.credit -= 1
        if self.on_delivery is not None:
            self.on_delivery(self, entry)
        self.held.append(entry)

    def deliver_copy(self, payload: bytes, count: int, expires: float) -> bool:
        self.credit -= 1
        self.browsed.append(payload.decode())
        return True

    def drained(self) -> None:
        self.drains += 1
        self.credit = 0

    # --- Test controls

    def flow(self, credit: int, *, drain: bool = False) -> None:
        self.credit = credit
        request_messages(self, drain=drain)

    def leave(self) -> None:
        remove_consumer(self)

    def bodies(self) -> str:
        """Return the bodies of the unsettled messages, separated by spaces."""
        return " ".join(entry.payload.decode() for entry in self.held)

    def _pop(self, body: str) -> Entry:
        (entry,) = [entry for entry in self.held if entry.payload.decode() == body]
        self.held.remove(entry)
        return entry

    def accept(self, *bodies: str) -> None:
        for body in bodies:
            self.queue.archive(self._pop(body))

    def release(self, *bodies: str) -> None:
        for body in bodies:
            self.queue.requeue(self._pop(body))

    def fail(self, *bodies: str, undeliverable: bool = False) -> None:
        outcome = MODIFIED_FAILED_UNDELIVERABLE if undeliverable else MODIFIED_FAILED
        for body in bodies:
            assert self._host.settlement.apply(self, self._pop(body), outcome)

    @property
    def _host(self) -> FakeHost:
        host = self.queue.host
        assert isinstance(host, FakeHost)
        return host


class QueueRig:
    """A queue and its fake host."""

    def __init__(self, **settings: Any) -> None:
        self.host = FakeHost()
        self.queue = Queue("q", QueueSettings(**settings), self.host)

    def consumer(self, credit: int = 0, **options: Any) -> FakeConsumer:
        consumer = FakeConsumer(self.queue, credit, **options)
        self.host.run()
        return consumer

    def send(self, *bodies: str, priority: int = 4, group: str = "", last: bool = False) -> None:
        for body in bodies:
            if group:
                self.queue.add(Arrival(body.encode(), priority, group=(group, last)))
            else:
                self.queue.append(body.encode(), priority)

    def run(self) -> None:
        self.host.run()
