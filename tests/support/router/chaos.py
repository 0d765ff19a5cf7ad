"""Kill routers at random while clients use a mobile address."""

from __future__ import annotations

from random import Random
from threading import Event, Semaphore, Thread
from typing import Any

import jmsish
from jmsish.testing import RouterNetwork
from tests.support.router.clients import TIMEOUT

TOPOLOGY = "EA1-INT.A-INT.B-EB1"
HEALS_WITHIN = TIMEOUT
"""Seconds of real time. The topology tests check the two-second bound on a virtual clock."""


class SenderThread(Thread):
    """Sends until stopped, reconnecting as needed, and records outcomes."""

    def __init__(self, network: RouterNetwork, at: str) -> None:
        super().__init__(name=f"sending at {at}", daemon=True)
        self.network = network
        self.at = at
        self.stopped = Event()
        self.outcomes: dict[str, list[Any]] = {}
        """Outcomes by body: an error, or None if accepted."""
        self.failure: BaseException | None = None

    def run(self) -> None:
        while not self.stopped.is_set():
            try:
                self.send_all()
            except jmsish.JMSError:
                self.stopped.wait(0.01)  # the router is down
            except BaseException as error:
                self.failure = error
                return

    def send_all(self) -> None:
        with jmsish.connect(self.network[self.at].url, connect_timeout=2, send_timeout=0.5) as connection:
            session = connection.create_session()
            producer = session.create_producer(session.create_queue("orders"))
            while not self.stopped.is_set():
                body = f"{self.at}-{len(self.outcomes)}" + "x" * (30_000 * (len(self.outcomes) % 5 == 0))
                results = self.outcomes[body] = []
                try:
                    producer.send(body, on_completion=lambda message, error, results=results: results.append(error))
                except jmsish.JMSError as error:
                    results.append(error)
                    raise
                self.stopped.wait(0.0005)


class ReceiverThread(Thread):
    """Receives and acknowledges messages until stopped."""

    def __init__(self, network: RouterNetwork, at: str, progress: Semaphore) -> None:
        super().__init__(name=f"receiving at {at}", daemon=True)
        self.network = network
        self.at = at
        self.stopped = Event()
        self.received: list[str] = []
        self.progress = progress

    def run(self) -> None:
        while not self.stopped.is_set():
            try:
                self.receive_all()
            except jmsish.JMSError:
                self.stopped.wait(0.01)

    def receive_all(self) -> None:
        with jmsish.connect(self.network[self.at].url, connect_timeout=2, close_timeout=2) as connection:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
            consumer = session.create_consumer(session.create_queue("orders"))
            connection.start()
            while not self.stopped.is_set():
                message = consumer.receive(0.1)
                if message is not None:
                    self.received.append(message.body)  # record first, so that accepted implies received
                    self.progress.release()
                    message.acknowledge()


def run_campaign(transport: str, seed: int, kills: int, heals_within: float = HEALS_WITHIN) -> None:
    """Kill and restart random routers under load, then check for lost messages."""
    random, progress = Random(seed), Semaphore(0)
    with RouterNetwork(TOPOLOGY, transport=transport) as network:
        sending = [SenderThread(network, at) for at in ("EA1", "INT.B")]
        receiving = [ReceiverThread(network, at, progress) for at in ("EB1", "INT.A")]
        for thread in (*receiving, *sending):
            thread.start()
        for _ in range(kills):
            for _ in range(random.randint(1, 60)):
                assert progress.acquire(timeout=TIMEOUT), "no progress"
            name = random.choice(list(network.routers))
            network.kill(name)
            network.revive(name)
            network.wait(heals_within)
        for thread in sending:
            thread.stopped.set()
        for thread in sending:
            thread.join(TIMEOUT)
            assert not thread.is_alive() and thread.failure is None, thread.failure
        for thread in receiving:
            thread.stopped.set()
        for thread in receiving:
            thread.join(TIMEOUT)
            assert not thread.is_alive()
    check(sending, receiving)


def check(sending: list[SenderThread], receiving: list[ReceiverThread]) -> None:
    received = {body for thread in receiving for body in thread.received}
    outcomes = {body: results for thread in sending for body, results in thread.outcomes.items()}
    assert received <= set(outcomes)
    accepted = {body for body, results in outcomes.items() if None in results}
    assert accepted, "no message was accepted"
    lost = accepted - received
    assert not lost, f"{len(lost)} accepted messages were never received"
    unexpected = {body[:20]: results for body, results in outcomes.items() if len(results) != 1}
    assert not unexpected, f"expected exactly one outcome: {unexpected}"
