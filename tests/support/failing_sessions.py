"""Session programs whose own code fails: each style, acknowledge mode and way to fail, on any broker."""

import itertools
import uuid
from collections import Counter
from typing import NamedTuple

import jmsish
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.steps import MODES

EXPLICIT = ("client", "individual")
ACK_TYPES = {"reject": 2, "modify": 4}
GIVE_UP = 24
"""The failures after which a bad message succeeds. This is above every broker's default limit."""


class Broker(NamedTuple):
    """A broker with its default settings."""

    url: str
    create_queue: object
    limit: int | None
    """The number of deliveries after which a message leaves its queue."""
    dead_letter_queue: str | None


class Program(NamedTuple):
    style: str
    mode: str
    failure: str
    sessions: int = 1

    def __str__(self):
        return "-".join(map(str, self))

    @property
    def raises(self):
        """Whether the failure is an exception. A mode that cannot return a message raises when asked to."""
        return self.failure in ("raise", "block") or (self.failure == "modify" and self.mode not in EXPLICIT)

    @property
    def redelivers(self):
        """Whether a failed message comes back, according to the guarantees."""
        is_automatic = self.style == "listener" and self.mode in ("auto", "dups_ok")
        stays_open = self.style == "listener" and self.mode == "individual"
        redelivers_after_error = is_automatic or (self.mode in (*EXPLICIT, "transacted") and not stays_open)
        return {
            "raise": redelivers_after_error,
            "recover": is_automatic or self.mode in EXPLICIT,
            "rollback": True,
            "block": True,
            "modify": self.mode in EXPLICIT or redelivers_after_error,
            "reject": False,
        }[self.failure]


PROGRAMS = [
    Program(style, mode, failure, sessions)
    for style, mode, sessions in itertools.product(("listener", "loop"), MODES, (1, 3))
    for failure in ("raise", *(("rollback", "block") if mode == "transacted" else ("recover",)), *ACK_TYPES)
]


class Run:
    """One run of a program on a new queue. `fails` decides from a message's name whether the work fails."""

    def __init__(self, api, broker, program, names, fails, padding=0):
        self.api = api
        self.broker = broker
        self.program = program
        self.fails = fails
        self.queue = broker.create_queue()
        self.failed = []
        self.handled = []
        self._calls = api.log()
        self._id = uuid.uuid4().hex
        self._loops = []
        self._is_stopping = False
        with jmsish.connect(broker.url) as connection:
            producer = connection.create_session().create_producer(self.queue)
            for name in names:
                producer.send(name + " " * padding, properties={"run": self._id}, on_completion=lambda *_: None)

    async def start(self):
        self._connection = await self.api.connect(self.broker.url, start=False)
        for _ in range(self.program.sessions):
            if self.program.style == "loop":
                self._loops.append(await self.api.spawn(self._loop()))
            else:
                await self.listen(await self._connection.create_session(**MODES[self.program.mode]))
        await self._connection.start()

    async def listen(self, session):
        async def listener(message):
            await self._handle(session, message)

        (await session.create_consumer(self.queue)).listener = listener

    async def _loop(self):
        """Receive until the stop. An exception ends the session, and the program starts again."""
        while not self._is_stopping:
            session = await self._connection.create_session(**MODES[self.program.mode])
            # In NONE mode, a close loses what was prefetched.
            consumer = await session.create_consumer(self.queue, prefetch=0 if self.program.mode == "none" else None)
            try:
                while not self._is_stopping:
                    if (message := await consumer.receive(timeout=0.05)) is not None:
                        await self._handle(session, message)
            except LookupError, jmsish.IllegalStateError:
                pass
            await session.close()

    async def _handle(self, session, message):
        name = message.body.strip()
        has_failed = self.fails(name)
        (self.failed if has_failed else self.handled).append(name)
        try:
            await (self._fail(session, message) if has_failed else finish(session, message))
        finally:
            self._calls.add(name)

    async def _fail(self, session, message):
        failure = self.program.failure
        if failure == "raise":
            raise LookupError("no such customer")
        if failure == "block":
            async with session.transaction():
                raise LookupError("no such customer")
        if failure in ACK_TYPES:
            message.properties["JMS_AMQP_ACK_TYPE"] = ACK_TYPES[failure]
            await finish(session, message)
        else:
            await getattr(session, failure)()

    async def wait_until(self, condition):
        while True:
            count = len(self._calls.items)
            if condition():
                return
            await self._calls.wait_for_count(count + 1)

    async def stop(self):
        self._is_stopping = True
        for loop in self._loops:
            await loop
        await self._connection.close()

    def take_queued(self):
        """Return the names in the queue. A last message marks its end, since a broker may requeue with a delay."""
        with jmsish.connect(self.broker.url) as connection:
            session = connection.create_session()
            session.create_producer(self.queue).send("end")
            consumer = session.create_consumer(self.queue)
            names = list(iter(lambda: consumer.receive(TIMEOUT).body.strip(), "end"))
            return names + [message.body.strip() for message in iter(consumer.receive_no_wait, None)]

    def take_dead(self, expected):
        """Return the names in the broker's dead-letter queue, waiting for the first `expected`."""
        if self.broker.dead_letter_queue is None:
            return []
        with jmsish.connect(self.broker.url) as connection:
            session = connection.create_session()
            consumer = session.create_consumer(self.broker.dead_letter_queue, selector=f"run = '{self._id}'")
            messages = [consumer.receive(TIMEOUT) for _ in range(expected)]
            return [message.body.strip() for message in (*messages, *iter(consumer.receive_no_wait, None))]


async def finish(session, message):
    await (session.commit() if session.transacted else message.acknowledge())


async def check_accounts(api, broker, program, caplog):
    """Run a program on good messages, one that fails once and one that keeps failing, and account for each.

    Return the failures and successes of each message, and the dead letters.
    """
    good = ["m1", "m2", "m3", "m4"]
    failures = {"once": 1, "bad": GIVE_UP}
    names = ["m1", "once", "m2", "bad", "m3", "m4"]
    is_rejected = program.failure == "reject" and program.mode in EXPLICIT
    if program.redelivers:
        failed = Counter(once=1, bad=broker.limit or GIVE_UP)
        given_up = ["bad"] if broker.limit else []
        handled = [name for name in names if name not in given_up]
    else:
        failed = Counter(once=1, bad=1)
        given_up = ["bad", "once"] if is_rejected else []
        handled = good

    caplog.clear()
    run = Run(api, broker, program, names, lambda name: run.failed.count(name) < failures.get(name, 0))
    await run.start()
    await run.wait_until(lambda: len(run.handled) >= len(handled) and len(run.failed) >= failed.total())
    await run.stop()
    queued = sorted(run.take_queued())
    dead = sorted(run.take_dead(len(given_up)))

    assert Counter(run.failed) == failed
    assert sorted(run.handled) == sorted(handled)
    assert dead == (given_up if broker.dead_letter_queue else [])
    is_left_open = program.raises and not program.redelivers and program.mode == "individual"
    assert queued == (["bad", "once"] if is_left_open else [])
    # JMS_AMQP_ACK_TYPE returns a message without those behind it, and a new session starts with the broker's order.
    keeps_order = program.style == "listener" if program.raises else program.failure != "modify"
    if program.sessions == 1 and keeps_order:
        assert run.handled == handled
    check_warnings(program, caplog.text)
    return Counter(run.failed), Counter(run.handled), dead


def check_warnings(program, log):
    for text, is_ignored in (
        ("recover() cannot bring back", program.failure == "recover" and not program.redelivers),
        ("JMS_AMQP_ACK_TYPE has no effect", program.failure == "reject" and program.mode not in EXPLICIT),
    ):
        assert log.count(text) in (range(1, program.sessions + 1) if is_ignored else [0])
    is_delayed = "delaying further retries" in log
    sets_ack_type = program.failure in ACK_TYPES and not program.raises
    if program.style == "loop" or sets_ack_type or not program.redelivers:
        assert not is_delayed
    elif program.sessions == 1:
        assert is_delayed
