"""Two competing sessions that forward batches and dead-letter by themselves, beside a live sender."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import jmsish
from jmsish.testing import cut
from tests.support.app import TIMEOUT

SIZES = (10,) * 9 + (80_000,)
MAX_CUTS = 2
# A good message can be part of one failed batch, and of each cut.
MAX_DELIVERIES = 2 + MAX_CUTS


class BadMessageError(Exception):
    pass


def forward_batches(url, source, target, dead, seed, *, count=60, sessions=2, cuts=MAX_CUTS):
    """Every good message is forwarded once, and every bad one is dead-lettered once. One session keeps the order."""
    chance = random.Random(seed)
    bad = set(chance.sample(range(count), count // 12))
    cut_at = set(chance.sample(sorted(set(range(count)) - bad), cuts))
    is_done = threading.Event()

    def forward(chance):
        with jmsish.connect(f"failover:({url})") as connection:
            session = connection.create_session(transacted=True)
            consumer, producer = session.create_consumer(source), session.create_producer(target)
            failures = (BadMessageError, jmsish.TransactionRolledBackError, jmsish.TransactionInDoubtError)
            while not is_done.is_set():
                with suppress(*failures, jmsish.ConnectionLostError), session.transaction():
                    for message in consumer.receive_many(chance.choice([3, 20]), 0.05, linger=chance.choice([0, 0.01])):
                        number = int(message.body)
                        if message.delivery_count > MAX_DELIVERIES:
                            consumer.dead_letter(message, "it keeps failing", destination=dead)
                        elif number in bad:
                            raise BadMessageError
                        else:
                            producer.send(str(number))
                        if number in cut_at:
                            cut_at.remove(number)
                            cut(connection)

    with jmsish.connect(url) as connection, ThreadPoolExecutor() as pool:
        session = connection.create_session()
        loops = [pool.submit(forward, random.Random(f"{seed}/{index}")) for index in range(sessions)]
        try:
            producer = session.create_producer(source)
            for number in range(count):
                producer.send(str(number).ljust(chance.choice(SIZES)))
            outputs, letters = session.create_consumer(target), session.create_consumer(dead)
            forwarded = [int(outputs.receive(TIMEOUT).body) for _ in range(count - len(bad))]
            assert sorted(int(letters.receive(TIMEOUT).body) for _ in bad) == sorted(bad)
        finally:
            is_done.set()
            for loop in loops:
                loop.result()
        assert (forwarded if sessions == 1 else sorted(forwarded)) == sorted(set(range(count)) - bad)
        leftovers = [each.receive_no_wait() for each in (outputs, letters, session.create_consumer(source))]
        assert leftovers == [None] * 3
