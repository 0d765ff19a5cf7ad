"""Prints the seconds of each run of an operation. The arguments are two URLs, the operation and the number of runs.

The first URL prepares and checks the queues. The second, which has the network delay, serves the timed calls.
"""

import io
import json
import sys
import time
import uuid
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial

import jmsish
from jmsish import AcknowledgeMode
from jmsish.cli.main import main as run_command

TIMEOUT = 30


class Bench:
    def __init__(self, url, delayed_url):
        self.url, self.delayed_url, self.seconds = url, delayed_url, []

    def create_queue(self, count=0):
        """Return the name of a new queue, whose messages are numbered from 0."""
        name = uuid.uuid4().hex
        with jmsish.connect(self.url) as connection:
            producer = connection.create_session().create_producer(name)
            for number in range(count):
                producer.send(str(number), on_completion=lambda *_: None)
        return name

    @contextmanager
    def open_session(self):
        """Yield a session that can confirm what it has received, and the function that does."""
        with jmsish.connect(self.delayed_url) as connection:
            if "jms.declare" in self.url:  # RabbitMQ has no transactions.
                yield connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT), jmsish.Message.acknowledge
            else:
                session = connection.create_session(transacted=True)
                yield session, lambda _: session.commit()

    @contextmanager
    def timed(self):
        start = time.perf_counter()
        yield
        self.seconds.append(time.perf_counter() - start)


def receive(consumer, number):
    message = consumer.receive(TIMEOUT)
    if message is None or message.body != str(number):
        raise SystemExit(f"expected the message {number}, but got {message!r}")
    return message


def close(bench, *, backlog, confirms=True):
    queue = bench.create_queue(backlog)
    with bench.open_session() as (session, confirm):
        message = receive(session.create_consumer(queue), 0)
        if confirms:
            confirm(message)
        with bench.timed():
            session.close()


def open_second_consumer(bench):
    """The first part of `examples/commit_and_rollback.py`, without its sends."""
    queue = bench.create_queue(3)
    with bench.open_session() as (session, confirm), bench.timed():
        first = session.create_consumer(queue)
        confirm(receive(first, 0))
        second = session.create_consumer(queue)
        receive(second, 1)
        last = receive(second, 2)
        if second.receive_no_wait() is not None:
            raise SystemExit("a message was repeated")
        confirm(last)
        first.close()
        second.close()


def use_two_consumers(bench, *, polls):
    """Two consumers take turns, with a backlog or else on a queue that they have emptied."""
    queue = bench.create_queue(2 if polls else 100)
    with bench.open_session() as (session, confirm):
        consumers = [session.create_consumer(queue) for _ in range(2)]
        for number in range(2):
            confirm(receive(consumers[number], number))
        for number in range(2, 12):
            with bench.timed():
                if not polls:
                    confirm(receive(consumers[number % 2], number))
                elif consumers[number % 2].receive_no_wait() is not None:
                    raise SystemExit("a message was repeated")


def move(bench, *flags, count):
    source, target = bench.create_queue(count), bench.create_queue()
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output), bench.timed():
        status = run_command(["move", bench.delayed_url, source, target, *flags])
    if status:
        raise SystemExit(output.getvalue())
    with jmsish.connect(bench.url) as connection:
        consumer = connection.create_session().create_consumer(target)
        for number in range(count):
            receive(consumer, number)


OPERATIONS = {
    "close": partial(close, backlog=1),
    "close-prefetched": partial(close, backlog=100),
    "close-unconfirmed": partial(close, backlog=1, confirms=False),
    "second-consumer": open_second_consumer,
    "take-turns": partial(use_two_consumers, polls=False),
    "empty-poll": partial(use_two_consumers, polls=True),
    "move-100": partial(move, count=100),
    "move-3000-window-100": lambda bench: move(bench, "--window", "100", count=3000),
}

if __name__ == "__main__":
    url, delayed_url, operation, runs = sys.argv[1:]
    bench = Bench(url, delayed_url)
    for _ in range(int(runs)):
        OPERATIONS[operation](bench)
    print(json.dumps(bench.seconds))
