"""A seeded mix of every cause of failure with stops and connection cuts, checked against each message's known fate."""

import os
import random
import threading
from collections import Counter

import pytest

import jmsish
from tests.support.app import TIMEOUT, blocking_api, wait_for

SEEDS = range(int(os.environ.get("JMSISH_WORKER_SEEDS", 36)))
KINDS = {"good": 10, "flaky": 2, "outage": 2, "unheard": 1, "departed": 1, "poison": 1, "permanent": 1, "garbled": 1}
BAD = ("poison", "permanent", "garbled")
MAX_ATTEMPTS = 12  # a redelivery counts as an attempt, and a run has up to 6 of them


class Scenario:
    def __init__(self, seed, broker, api):
        self.random = choose = random.Random(seed)
        self.broker = broker
        self.profile = ("jmsish", "artemis", "solace")[seed // 2 % 3]
        self.options = {
            "batch_size": choose.choice([1, 5, "auto"]),
            "concurrency": choose.choice([1, 1, 3]),
            "retry": "hold" if self.profile == "solace" else choose.choice(["hold", "hold", "requeue"]),
        }
        self.kinds = choose.choices(list(KINDS), list(KINDS.values()), k=60)
        self.calls = Counter()
        self.events = {choose.randrange(60): choose.choice(["cut", "stop"]) for _ in range(choose.randrange(7))}
        self.has_cuts = "cut" in self.events.values()
        self.wants_restart = threading.Event()
        url = choose.choice(["{}", "failover:({})"]).format(broker.url)
        self.worker = api.Worker(url, profile=self.profile, send_timeout=0.02)
        self.worker.listener(
            "in", max_attempts=MAX_ATTEMPTS, backoff=0, max_backoff=0, pause_on=ConnectionError, **self.options
        )(self.handle)

    def handle(self, order: dict, context):
        number = order["number"]
        kind = self.kinds[number]
        self.calls[number] += 1
        context.send("out", str(number))
        context.send("narrow", str(number))
        event = self.events.pop(number, None)
        if event == "cut":  # lands during the handler, the sends or the commit
            threading.Thread(target=self.cut).start()
        elif event == "stop":
            self.wants_restart.set()
        if kind == "permanent":
            raise jmsish.DeadLetter(kind)
        if kind == "poison" or (kind == "flaky" and self.calls[number] < 3):
            raise KeyError(kind)
        if kind == "outage" and self.calls[number] < MAX_ATTEMPTS + 2:
            raise ConnectionError(kind)
        if kind == "unheard":
            context.send("topic://nobody", kind)
        return "reply"

    def cut(self):
        connection = self.worker._supervisor.connection._connection
        loop = getattr(connection._driver, "loop", None)
        if loop is None:
            connection._driver.cut()
        else:
            loop.call_soon_threadsafe(connection._driver.cut)

    def feed(self):
        with jmsish.connect(self.broker.url) as connection:
            session = connection.create_session()
            producer, gone = session.create_producer("in"), session.create_temporary_queue()
            for number, kind in enumerate(self.kinds):
                body = f'{{"number": {number}' + ("" if kind == "garbled" else "}")
                producer.send(body, properties={"number": number}, reply_to=gone if kind == "departed" else None)

    def run(self):
        """Run until the source is empty. The narrow queue is read only while the worker is paused."""
        narrow = []
        with jmsish.connect(self.broker.url) as connection:
            consumer = connection.create_session().create_consumer("narrow", prefetch=0)

            def step():
                if self.wants_restart.is_set():
                    self.wants_restart.clear()
                    self.worker.stop(TIMEOUT)
                    self.worker.start()
                while "narrow" in str(self.worker.health.problem) and (message := consumer.receive_no_wait()):
                    narrow.append(int(message.body))
                return self.broker.queue("in").depth == 0

            with self.worker:
                wait_for(step)
        return narrow + self.read("narrow")

    def read(self, queue):
        return [int(message.body) for message in self.broker.queue(queue).messages()]


@pytest.mark.parametrize("seed", SEEDS)
def test_every_message_meets_its_own_fate(broker, seed):
    for name in ("in", "out", "in.dead"):
        broker.declare_queue(name)
    broker.declare_queue("narrow", max_messages=12, overflow=("reject", "block")[seed // 6 % 2])
    with blocking_api(("sync", "aio")[seed % 2]) as api:
        scenario = Scenario(seed, broker, api)
        has_stops = "stop" in scenario.events.values()
        scenario.feed()
        narrow = scenario.run()
    good = [number for number, kind in enumerate(scenario.kinds) if kind not in BAD]
    bad = [number for number, kind in enumerate(scenario.kinds) if kind in BAD]
    out = scenario.read("out")
    dead = [message.properties["number"] for message in broker.queue("in.dead").messages()]
    # Without transactions, a message that returns to the broker between its sends repeats them.
    may_repeat = scenario.profile == "solace" and (scenario.has_cuts or has_stops)
    for found, expected in ((out, good), (narrow, good), (dead, bad)):
        assert sorted(set(found) if may_repeat else found) == expected
    is_ordered = scenario.options["concurrency"] == 1 and scenario.options["retry"] == "hold"
    if is_ordered and not (may_repeat or scenario.has_cuts):
        assert out == good
