"""Sends that overlap the last steps of a reconnect."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import jmsish
from jmsish.codec.transactions import ENCODED_DECLARE
from tests.support.app import TIMEOUT, wait_for
from tests.support.relay import Relay


class Network(Relay):
    """Holds back the data that contains `marker`, until `is_open` is set. The first `cuts` times, it disconnects."""

    def __init__(self, target):
        self.marker = None
        self.cuts = 0
        self.is_holding = threading.Event()
        self.is_open = threading.Event()
        super().__init__(target)

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            if self.marker is not None and self.marker in data:
                if self.cuts:
                    self.cuts -= 1
                    self.cut()
                    return
                self.is_holding.set()
                self.is_open.wait(TIMEOUT)
            sink.sendall(data)


@pytest.fixture
def network(broker):
    with closing(Network(("127.0.0.1", broker.listen().port))) as network:
        yield network


def bodies(broker):
    return [message.body for message in broker.queue("orders").messages()]


def fail_commit(session):
    with pytest.raises(jmsish.TransactionRolledBackError):
        session.commit()


@pytest.mark.parametrize("end", [fail_commit, jmsish.Session.rollback])
def test_transaction_that_begins_just_before_the_restored_declare_leaves_nothing_behind(broker, network, end):
    with jmsish.connect(f"failover:({network.url})") as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer("orders")
        network.marker = ENCODED_DECLARE
        network.cut()
        assert network.is_holding.wait(TIMEOUT)
        wait_for(lambda: connection._driver._reader_future is session._core.controller.declaring)
        producer.send("first half")
        network.is_open.set()
        connection.create_session()  # This waits for the reconnect.
        producer.send("second half")
        end(session)
        producer.send("next transaction")
        session.commit()
    assert bodies(broker) == ["next transaction"]


@pytest.mark.parametrize("is_in_flight", [False, True], ids=["waiting", "in flight"])
def test_anonymous_send_fails_if_the_next_broker_has_no_relay_for_it(network, is_in_flight):
    with jmsish.EmbeddedBroker(profile="qpidd") as second, ThreadPoolExecutor(1) as pool:
        second.declare_queue("orders")
        with jmsish.connect(f"failover:({network.url})", resend_in_flight=True) as connection:
            producer = connection.create_session().create_producer()
            network.target = ("127.0.0.1", second.listen().port)
            if is_in_flight:
                network.marker = b"the order"
                network.cuts = 1
            else:
                network.marker = b"AMQP"
                network.cut()
                assert network.is_holding.wait(TIMEOUT)
            sending = pool.submit(producer.send, "the order", destination="orders")
            wait_for(lambda: is_in_flight or producer._core.send_waiter is not None)
            network.is_open.set()
            with pytest.raises(jmsish.ConnectionLostError) as raised:
                sending.result(TIMEOUT)
            assert raised.value.outcome_unknown == is_in_flight
            producer.send("again", destination="orders")
        assert bodies(second) == ["again"]
