"""A session starts exactly one thread for its listeners."""

import queue
import threading
from unittest.mock import patch

import pytest

import jmsish
from tests.support.jms.blocking import TIMEOUT


@pytest.fixture
def consumer():
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        session.create_producer("orders").send("m1")
        yield session.create_consumer("orders")


def test_listener_that_replaces_itself_at_once_starts_no_second_thread(consumer):
    started = []
    replaced = threading.Event()
    start = threading.Thread.start

    def start_and_fall_behind(thread):
        started.append(thread.name)
        start(thread)
        if threading.current_thread().name != thread.name:
            assert replaced.wait(TIMEOUT)

    def replace_listener(message):
        consumer.listener = print
        replaced.set()

    with patch.object(threading.Thread, "start", start_and_fall_behind):
        consumer.listener = replace_listener

    assert started.count("jmsish listeners") == 1


def test_listener_can_be_set_again_after_a_shortage_of_threads(consumer):
    received = queue.Queue()
    with patch.object(threading.Thread, "start", side_effect=RuntimeError), pytest.raises(RuntimeError):
        consumer.listener = received.put

    consumer.listener = received.put

    assert received.get(timeout=TIMEOUT).body == "m1"
