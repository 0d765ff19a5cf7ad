"""Seeded random programs over the session API, on every broker, checked against a model of the queue.

`JMSISH_PROGRAM_SEEDS` sets how many run.
"""

import queue
import random
import uuid
from collections import Counter
from contextlib import ExitStack

import pytest

import jmsish
from tests.interop.support import TIMEOUT, fill, not_with, on_brokers, retry_client_id, select_seeds
from tests.support.live_sender import LiveSender

SEEDS = select_seeds("JMSISH_PROGRAM_SEEDS", quick=3, default=30)
STEPS = {"feed": 3, "send": 2, "receive": 8, "poll": 4, "commit": 3, "fail": 3, "reopen": 1, "reconnect": 1}
LIVE_STEPS = STEPS | {"feed": 0, "receive": 16}
"""A live sender feeds only a nearly empty queue, while the program goes on."""
MAX_FAILURES = 6  # below every broker's default delivery limit


class Program:
    """One session with one or two consumers. The model knows what is available, what is held and what has failed."""

    def __init__(self, server, seed, is_live):
        self.is_live = is_live
        self.server, self.random = server, random.Random(seed)
        choose = self.random.choice
        self.mode = choose(
            [jmsish.AcknowledgeMode.CLIENT, *[jmsish.AcknowledgeMode.TRANSACTED] * 2 * server.transactions]
        )
        self.prefetch = choose([0, 1, 5, 1000])
        self.is_durable = server.name != "rabbitmq" and choose([False, False, True])
        self.consumer_count = 1 if self.is_durable else choose([1, 1, 2])
        self.ends_with_listener = choose([False, True])
        self.name = uuid.uuid4().hex
        self.source = jmsish.Topic(self.name) if self.is_durable else server.create_queue()
        self.available, self.held, self.uncommitted, self.failures = [], [], [], Counter()
        self.sent, self.trace, self.counted_at_close = 0, [], set()
        # RabbitMQ reorders what a closing consumer returns. It and Classic's subscriptions also count that.
        self.keeps_order = self.consumer_count == 1 and server.name != "rabbitmq"
        self.counts_exactly = server.name != "rabbitmq" and not (server.name == "classic" and self.is_durable)

    @property
    def is_transacted(self):
        return self.mode is jmsish.AcknowledgeMode.TRANSACTED

    def connect(self, stack):
        connect = lambda: jmsish.connect(self.server.url, client_id=self.name)  # noqa: E731
        self.connection = stack.enter_context(retry_client_id(connect))
        self.session = self.connection.create_session(acknowledge_mode=self.mode)
        self.consumers = [self.create_consumer() for _ in range(self.consumer_count)]

    def create_consumer(self):
        if self.is_durable:
            return self.session.create_durable_consumer(self.source, self.name, prefetch=self.prefetch)
        return self.session.create_consumer(self.source, prefetch=self.prefetch)

    def create_bodies(self, count):
        self.sent += count
        return [f"{number:03}" for number in range(self.sent - count, self.sent)]

    # Steps

    def feed(self):
        self.available += (bodies := self.create_bodies(self.random.randint(1, 6)))
        if self.is_live:
            self.sender.start(bodies)
        else:
            fill(self.server.url, self.source, bodies)

    def send(self):
        if self.is_transacted:
            self.sender.wait()
            self.uncommitted += (bodies := self.create_bodies(1))
            with self.session.create_producer(self.source) as producer:
                producer.send(*bodies)

    def receive(self):
        if self.available:
            self.record(self.choose_consumer().receive(TIMEOUT))

    def poll(self):
        """A broker may need a moment to offer a message that it has accepted, so only what arrives is checked."""
        if (message := self.choose_consumer().receive_no_wait()) is not None:
            self.record(message)

    def choose_consumer(self):
        """On Classic and RabbitMQ, a failed message stays with the consumer that had it."""
        keeps_messages = self.server.name in ("classic", "rabbitmq")
        return self.consumers[-1] if keeps_messages else self.random.choice(self.consumers)

    def commit(self):
        if self.is_transacted:
            self.session.commit()
        elif self.held:
            self.held[-1].acknowledge()
        # Where a broker puts a send, among those of other connections during its transaction, is its own choice.
        self.keeps_order &= not (self.uncommitted and self.available and self.available[-1] > self.uncommitted[0])
        self.available += self.uncommitted
        self.held, self.uncommitted = [], []

    def fail(self):
        bodies = [message.body for message in self.held]
        if any(self.failures[body] >= MAX_FAILURES for body in bodies):
            return
        self.session.rollback() if self.is_transacted else self.session.recover()
        self.failures.update(bodies)
        self.available, self.held, self.uncommitted = [*bodies, *self.available], [], []

    def reopen(self):
        self.commit()
        self.consumers.pop().close()
        self.consumers.append(self.create_consumer())
        self.forget_local_counts()

    def reconnect(self):
        self.commit()
        self.connection.close()
        self.connect(self.stack)
        if self.server.name == "classic" and (failed := {body for body in self.available if self.failures[body]}):
            # Only the end of their session marks them, and it counts whatever was prefetched behind them too.
            self.counted_at_close |= failed
            self.counts_exactly = False
        self.forget_local_counts()

    def forget_local_counts(self):
        """On Classic, the client counts failures itself, for as long as the consumer lasts."""
        if self.server.name == "classic":
            self.failures.clear()

    def record(self, message):
        assert message is not None, f"{self.available} did not arrive"
        self.trace.append(message.body)
        assert message.body in self.available, "it was not sent, is already held, or has been acknowledged"
        if self.keeps_order:
            assert message.body == self.available[0]
        assert message.delivery_count > 1 or message.body not in self.counted_at_close
        if self.counts_exactly:
            assert message.delivery_count == 1 + self.failures[message.body]
        self.available.remove(message.body)
        self.held.append(message)

    def run(self):
        with ExitStack() as self.stack:
            self.connect(self.stack)
            sender = LiveSender(self.server.url, self.source, jmsish.DeliveryMode.PERSISTENT)
            self.sender = self.stack.enter_context(sender)
            steps = LIVE_STEPS if self.is_live else STEPS
            for step in self.random.choices(list(steps), list(steps.values()), k=40):
                if self.is_live and len(self.available) < 2:
                    self.feed()
                self.trace.append(step)
                getattr(self, step)()
            self.commit()
            self.read_the_rest()
            self.reconnect()
            assert self.consumers[0].receive_no_wait() is None

    def read_the_rest(self):
        if self.ends_with_listener:
            arrived = queue.SimpleQueue()
            self.consumers[-1].listener = arrived.put
            while self.available:
                self.record(arrived.get(timeout=TIMEOUT))
            self.connection.stop()  # waits for the listener, which has the session until then
            self.consumers[-1].listener = None
        while self.available:
            self.receive()


# Without strictOrderDispatch, Classic can put what a closed consumer returns behind later messages.
@on_brokers("artemis", pytest.param("classic", marks=not_with("defaults")), "broker-j", "rabbitmq:quorum")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_live", [False, True], ids=["backlog", "live"])
def test_program_loses_repeats_and_reorders_nothing(server, seed, is_live):
    program = Program(server, seed, is_live)
    try:
        program.run()
    finally:
        print(program.mode, f"{program.prefetch=} {program.consumer_count=} {program.is_durable=}", *program.trace)
