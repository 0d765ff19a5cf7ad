"""Run the broker with tiny input slices, to exercise the paths that otherwise need a flood."""

from __future__ import annotations

import threading
from typing import Any

import pytest

import jmsish
from jmsish.embedded.server import driver, listener, scheduler
from tests.support.drivers.server import TIMEOUT

BODY = bytes(range(256)) * 500


@pytest.fixture(params=[24, 500, 20_000])
def url(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, broker: jmsish.EmbeddedBroker) -> str:
    monkeypatch.setattr(driver, "SMALL_INPUT", 0)
    monkeypatch.setattr(driver, "SLICE", 1e-9)
    monkeypatch.setattr(driver, "UNCONTENDED_SLICE", 1e-9)
    monkeypatch.setattr(listener, "SLICE", 0.0)
    monkeypatch.setattr(scheduler, "_MIN_SLICE_BYTES", request.param)
    return f"amqp://127.0.0.1:{broker.listen().port}"


def test_large_stream_round_trip(url: str) -> None:
    with jmsish.connect(url, stream_threshold=10_000) as connection:
        session = connection.create_session()
        queue = session.create_queue("q")
        producer, consumer = session.create_producer(queue), session.create_consumer(queue)
        for _ in range(3):
            producer.send(stream=[BODY] * 16)
            message: Any = consumer.receive(timeout=TIMEOUT)
            with message.open() as body:
                assert body.read() == BODY * 16
        assert consumer.receive_no_wait() is None


def test_concurrent_transactions(url: str, broker: jmsish.EmbeddedBroker) -> None:
    """Workers forward messages and roll back every third batch. Each message arrives once, in order."""
    count, workers = 60, 4
    failures: list[BaseException] = []

    def work(number: int) -> None:
        try:
            with jmsish.connect(url) as connection:
                session = connection.create_session(transacted=True)
                consumer = session.create_consumer(session.create_queue(f"in-{number}"))
                producer = session.create_producer(session.create_queue(f"out-{number}"))
                for batch in range(8):  # of which six are committed
                    for _ in range(10):
                        message: Any = consumer.receive(timeout=TIMEOUT)
                        producer.send(message.body)
                    session.rollback() if batch % 3 == 2 else session.commit()
        except BaseException as failure:
            failures.append(failure)

    with jmsish.connect(url) as connection:
        session = connection.create_session()
        for number in range(workers):
            producer = session.create_producer(session.create_queue(f"in-{number}"))
            for each in range(count):
                producer.send(f"{each}")
        threads = [threading.Thread(target=work, args=(number,)) for number in range(workers)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(TIMEOUT * 3)
        assert not failures
        for number in range(workers):
            consumer = session.create_consumer(session.create_queue(f"out-{number}"))
            got = [consumer.receive(timeout=TIMEOUT) for _ in range(count)]
            assert [message.body for message in got if message is not None] == [f"{each}" for each in range(count)]
            assert broker.queue(f"in-{number}").depth == 0
