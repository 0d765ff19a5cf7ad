"""Kill routers at random while clients run transactions over a link route."""

from __future__ import annotations

from collections import Counter
from random import Random
from threading import Event, Semaphore, Thread

import jmsish
from jmsish import EmbeddedBroker
from jmsish.testing import RouterNetwork
from tests.support.router.chaos import HEALS_WITHIN, TOPOLOGY
from tests.support.router.clients import TIMEOUT

BATCH_SIZE = 3
"""Messages per transaction."""


class Worker(Thread):
    """Works in a transacted session until stopped, reconnecting after each failure."""

    def __init__(self, network: RouterNetwork, at: str) -> None:
        super().__init__(name=f"{type(self).__name__} at {at}", daemon=True)
        self.network = network
        self.at = at
        self.stopped = Event()
        self.failure: BaseException | None = None
        self.committed: list[list[str]] = []
        self.in_doubt: list[list[str]] = []

    def run(self) -> None:
        while not self.stopped.is_set():
            try:
                with jmsish.connect(self.network[self.at].url, connect_timeout=2, close_timeout=2) as connection:
                    connection.start()
                    self.work(connection.create_session(transacted=True))
            except jmsish.JMSError:
                self.stopped.wait(0.01)
            except BaseException as error:
                self.failure = error
                return

    def work(self, session: jmsish.Session) -> None:
        raise NotImplementedError

    def commit(self, session: jmsish.Session, bodies: list[str]) -> None:
        try:
            session.commit()
        except jmsish.TransactionInDoubtError:
            self.in_doubt.append(bodies)
            raise
        self.committed.append(bodies)


class SenderThread(Worker):
    """Sends a few messages in each transaction."""

    number = 0

    def work(self, session: jmsish.Session) -> None:
        producer = session.create_producer(session.create_queue("work.q"))
        while not self.stopped.is_set():
            self.number += 1
            bodies = [f"{self.at}-{self.number}-{index}" for index in range(BATCH_SIZE)]
            for body in bodies:
                producer.send(body)
            self.commit(session, bodies)


class ReceiverThread(Worker):
    """Receives a few messages in each transaction."""

    def __init__(self, network: RouterNetwork, at: str, progress: Semaphore) -> None:
        super().__init__(network, at)
        self.progress = progress

    def work(self, session: jmsish.Session) -> None:
        consumer = session.create_consumer(session.create_queue("work.q"))
        while not self.stopped.is_set():
            bodies: list[str] = []
            while len(bodies) < BATCH_SIZE and not self.stopped.is_set():
                message = consumer.receive(0.1)
                if message is not None:
                    bodies.append(message.body)
            self.commit(session, bodies)
            self.progress.release()


def run_campaign(transport: str, seed: int, kills: int, heals_within: float = HEALS_WITHIN) -> None:
    random, progress = Random(seed), Semaphore(0)
    with EmbeddedBroker() as broker:
        url = broker.url if transport == "vm" else broker.listen().url
        with RouterNetwork(TOPOLOGY, transport=transport, routes={"work.": ("INT.B", url)}) as network:
            sending = [SenderThread(network, at) for at in ("EA1", "INT.A")]
            receiving = [ReceiverThread(network, at, progress) for at in ("EB1", "INT.A")]
            for thread in (*sending, *receiving):
                thread.start()
            for _ in range(kills):
                for _ in range(random.randint(1, 20)):
                    assert progress.acquire(timeout=TIMEOUT), "no progress"
                name = random.choice(list(network.routers))
                network.kill(name)
                network.revive(name)
                network.wait(heals_within)
            for thread in (*sending, *receiving):
                thread.stopped.set()
            for thread in (*sending, *receiving):
                thread.join(TIMEOUT)
                assert not thread.is_alive() and thread.failure is None, thread.failure
        with jmsish.connect(broker.url) as connection:
            session = connection.create_session()
            consumer = session.create_consumer(session.create_queue("work.q"))
            connection.start()
            left = []
            while (message := consumer.receive_no_wait()) is not None:
                left.append(message.body)
    check(sending, receiving, left)


def check(sending: list[SenderThread], receiving: list[ReceiverThread], left: list[str]) -> None:
    sent = {body for thread in sending for bodies in thread.committed for body in bodies}
    sent_in_doubt = [bodies for thread in sending for bodies in thread.in_doubt]
    received = Counter(body for thread in receiving for bodies in thread.committed for body in bodies)
    received_in_doubt = {body for thread in receiving for bodies in thread.in_doubt for body in bodies}
    found = received + Counter(left)
    assert sent and received
    assert set(found.values()) == {1}, f"more than once: {[body for body, times in found.items() if times > 1][:5]}"
    lost = sent - set(found) - received_in_doubt
    assert not lost, f"{len(lost)} committed messages were lost"
    unexpected = set(found) - sent - {body for bodies in sent_in_doubt for body in bodies}
    assert not unexpected, f"{len(unexpected)} uncommitted messages were delivered"
    for bodies in sent_in_doubt:
        if not received_in_doubt & set(bodies):
            assert len({body in found for body in bodies}) == 1, f"committed in part: {bodies}"
