"""A session that forwards messages through consumers which it keeps opening and closing, beside a live sender."""

import random
from concurrent.futures import ThreadPoolExecutor

import jmsish
from tests.support.app import TIMEOUT

SIZES = (10, 10, 10, 60_000, 80_000, 100_000, 200_000)


def forward_through_changing_consumers(url, source, target, seed, *, count=40, has_groups=False):
    """Every message is forwarded once and in order, and is counted only for the rollbacks that have included it."""
    chance = random.Random(seed)
    sizes = chance.choices(SIZES, k=count)

    def send():
        with jmsish.JMSTemplate(url) as jms:
            for number, size in enumerate(sizes):
                properties = {"JMSXGroupID": str(number % 3)} if has_groups else {}
                jms.send(source, str(number).ljust(size), properties=properties)

    with jmsish.connect(url) as connection, ThreadPoolExecutor() as pool:
        session = connection.create_session(transacted=True)
        producer, sending = session.create_producer(target), pool.submit(send)
        consumers, failures = [], [0] * count
        committed = received = 0
        while received < count:
            step = chance.choices(["open", "close", "commit", "rollback", "poll", "receive"], [2, 3, 2, 1, 3, 6])[0]
            if step == "open" or not consumers:
                consumers.append(session.create_consumer(source, prefetch=chance.choice([0, 5, 1000])))
            elif step == "close":
                consumers.pop(chance.randrange(len(consumers))).close()
            elif step == "commit":
                session.commit()
                committed = received
            elif step == "rollback" and failures[committed] < 3:
                session.rollback()
                failures[committed:received] = [each + 1 for each in failures[committed:received]]
                received = committed
            elif message := chance.choice(consumers).receive(0 if step == "poll" else TIMEOUT):
                assert int(message.body) == received
                assert message.delivery_count == 1 + failures[received]
                producer.send(str(received))
                received += 1
            else:
                assert step == "poll", f"message {received} is stuck"
        session.commit()
        sending.result()
        forwarded = session.create_consumer(target)
        assert [int(forwarded.receive(TIMEOUT).body) for _ in range(count)] == list(range(count))
        assert forwarded.receive_no_wait() is None
        assert session.create_consumer(source).receive_no_wait() is None
