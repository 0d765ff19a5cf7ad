"""Batch jobs that handle a burst of messages and then end at once, without a fault.

Each job is written once, for both APIs, and records in a `Ledger` what it has done.
"""

import asyncio
import json
import random
import sys
import time
from concurrent.futures import Future
from dataclasses import asdict, dataclass, field
from itertools import count

import jmsish
import jmsish.aio
from tests.interop.support import TIMEOUT
from tests.support.jms.blocking import Blocking, inline, wrap

RELEASED = 3
"""The value of `JMS_AMQP_ACK_TYPE` with which `acknowledge` returns a message to its queue."""
TURN = 0.1
"""Seconds without a message after which the session's next consumer has its turn."""


@dataclass(frozen=True)
class Plan:
    """The choices that make up a job."""

    api: str
    ending: str
    """What the job closes: its `links`, `session` or `connection`. Otherwise a plain `exit`, or a worker's `stop`."""
    size: int
    """The number of messages in the burst."""
    surplus: int = 0
    """The number of further messages in the queue. With `prefetch`, it decides how much credit is left at the end."""
    prefetch: int | None = None
    consumers: int = 1
    """The number of consumers in the session. A job without any only sends."""
    mode: str = "AUTO"
    settles: str = "all"
    """How much of the burst the job acknowledges or commits: `all`, `half` or `none`."""
    order: str = "forward"
    """The order of individual acknowledgements: `forward`, `reversed` or `scattered`."""
    releases: bool = False
    """Whether the job releases the messages that it does not acknowledge individually."""
    sends: str | None = None
    """How the job sends one output for each message: `persistent`, `non-persistent` or with a `callback`."""
    listener: dict = field(default_factory=dict)
    """The options of the worker's listener."""
    overlap: int = 1
    """The number of the worker's handlers that are running when it is told to stop. They then finish together."""

    @property
    def inputs(self):
        return create_bodies(self.size + self.surplus) if self.consumers else []


@dataclass
class Ledger:
    """The bodies of the messages that a job has handled."""

    received: list = field(default_factory=list)
    acknowledged: list = field(default_factory=list)
    sent: list = field(default_factory=list)
    """Outputs that a clean ending must deliver. A transaction's outputs count only after its commit."""
    confirmed: list = field(default_factory=list)
    """Outputs for which the job has seen the broker's confirmation."""


def create_bodies(size):
    return [f"{number:04}" for number in range(size)]


def arrange(items, order):
    """Return the items in the given order. Scattered acknowledgements cannot be merged into ranges."""
    if order == "scattered":
        return random.Random(len(items)).sample(items, len(items))
    return items[::-1] if order == "reversed" else items


class Job:
    """Runs a plan on the threaded or the asyncio API."""

    def __init__(self, plan, url, source, target):
        self.plan = plan
        self.url = url
        self.source = source
        self.target = target
        self.ledger = Ledger()
        self.is_threaded = plan.api == "threads"

    def run(self, afterwards):
        """Run the job, and call `afterwards` with its ledger directly after its ending."""
        execute = inline if self.is_threaded else asyncio.run
        execute(self.perform(afterwards))


class SessionJob(Job):
    """Receives or sends a burst in one session."""

    async def perform(self, afterwards):
        self.connection = Blocking(jmsish.connect(self.url)) if self.is_threaded else await jmsish.aio.connect(self.url)
        try:
            await self.open_links()
            await self.handle_burst()
            await self.end()
            # The connection may still be open, so that its close cannot make up for a faulty close of the session.
            afterwards(self.ledger)
        finally:
            if self.plan.ending != "exit":
                await self.connection.close()

    async def open_links(self):
        self.session = await self.connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode[self.plan.mode])
        self.producer = await self.session.create_producer(self.target) if self.plan.sends else None
        self.consumers = [
            await self.session.create_consumer(self.source, prefetch=self.plan.prefetch)
            for _ in range(self.plan.consumers)
        ]

    async def handle_burst(self):
        plan = self.plan
        settled = {"all": plan.size, "half": plan.size // 2, "none": 0}[plan.settles]
        bodies = create_bodies(plan.size)
        messages = []
        for number, body in enumerate(bodies, 1):
            if self.consumers:
                messages.append(await self.receive())
            if self.producer:
                await self.send(body)
            if number == settled and plan.mode == "CLIENT":
                await messages[-1].acknowledge()
            if number == settled and plan.mode == "TRANSACTED":
                await self.session.commit()
                self.ledger.sent = self.ledger.confirmed = bodies[:settled] if self.producer else []
        if plan.mode == "INDIVIDUAL":
            await self.acknowledge_each(arrange(messages, plan.order), settled)
        else:
            self.ledger.acknowledged = self.ledger.received[:settled]

    async def receive(self):
        """Give each consumer an equal share in turn, but pass over one whose messages another has prefetched."""
        deadline = time.monotonic() + TIMEOUT
        if len(self.ledger.received) % (self.plan.size // len(self.consumers)) == 0:
            self.pass_turn()
        while (message := await self.consumers[0].receive(TURN)) is None:
            assert time.monotonic() < deadline, f"only {len(self.ledger.received)} messages arrived"
            self.pass_turn()
        self.ledger.received.append(message.body)
        return message

    def pass_turn(self):
        self.consumers.append(self.consumers.pop(0))

    async def send(self, body):
        def confirm(message, error):
            if error is None:
                self.ledger.confirmed.append(body)

        options = {
            "persistent": {},
            "non-persistent": {"delivery_mode": jmsish.DeliveryMode.NON_PERSISTENT},
            "callback": {"on_completion": confirm},
        }
        await self.producer.send(body, **options[self.plan.sends])
        if self.plan.mode != "TRANSACTED":
            self.ledger.sent.append(body)
            if self.plan.sends == "persistent":
                self.ledger.confirmed.append(body)

    async def acknowledge_each(self, messages, settled):
        self.ledger.acknowledged = [message.body for message in messages[:settled]]
        for message in messages[:settled]:
            await message.acknowledge()
        if self.plan.releases:
            for message in messages[settled:]:
                message.set_int_property("JMS_AMQP_ACK_TYPE", RELEASED)
                await message.acknowledge()

    async def end(self):
        resources = {
            "links": [*self.consumers, self.producer, self.session],
            "session": [self.session],
            "connection": [self.connection],
            "exit": [],
        }
        for resource in resources[self.plan.ending]:
            if resource is not None:
                await resource.close()


class WorkerJob(Job):
    """Runs a worker, and stops it from the handler of the burst's last message."""

    async def perform(self, afterwards):
        def handle_in_thread(given, context):
            inline(self.handle(given, wrap(context)))

        self.numbers = count(1)
        self.stopping = Future()
        self.gates = {number: Future() for number in range(self.plan.size - self.plan.overlap + 1, self.plan.size)}
        self.worker = Blocking(jmsish.Worker(self.url)) if self.is_threaded else jmsish.aio.Worker(self.url)
        register = self.worker.listener(self.source, prefetch=self.plan.prefetch, **self.plan.listener)
        register(handle_in_thread if self.is_threaded else self.handle)
        await self.worker.start()
        try:
            await self.wait(self.stopping)
        finally:
            await self.worker.stop(TIMEOUT)
        afterwards(self.ledger)

    async def handle(self, given, context):
        for message in given if "list_size" in self.plan.listener else [given]:
            self.ledger.received.append(message.body)
            if self.plan.sends:
                await context.send(self.target, message.body)
                self.ledger.sent.append(message.body)
            number = next(self.numbers)
            if number in self.gates:
                await self.wait(self.gates[number])
            elif number == self.plan.size:
                await self.worker.stop()  # In a handler, this does not wait.
                for gate in arrange(list(self.gates.values()), self.plan.order):
                    gate.set_result(None)
                self.stopping.set_result(None)
            self.ledger.acknowledged.append(message.body)

    async def wait(self, future):
        if self.is_threaded:
            future.result(TIMEOUT)
        else:
            await asyncio.wait_for(asyncio.wrap_future(future), TIMEOUT)


def run_without_close():
    """Run the job that standard input describes, and print its ledger. Return the job, which is still connected."""
    job = SessionJob(Plan(**json.load(sys.stdin)), *sys.argv[1:])
    job.run(lambda ledger: print(json.dumps(asdict(ledger))))
    return job
