"""A connection survives the answers to requests that have timed out during a network partition."""

import socket
import threading
from contextlib import closing

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers, slow
from tests.support.relay import Relay


class Partition(Relay):
    """Holds all data while `is_healed` is clear, and then passes it on in one piece."""

    def __init__(self, port):
        self.is_healed = threading.Event()
        self.is_healed.set()
        super().__init__(("127.0.0.1", port))

    def relay(self, source, sink, direction):
        while source.recv(1, socket.MSG_PEEK):
            self.is_healed.wait(TIMEOUT)
            sink.sendall(source.recv(65536))
        sink.shutdown(socket.SHUT_WR)


@on_brokers("artemis", *slow("classic", "broker-j"))
@pytest.mark.parametrize("engine", ["native", "proton"])
@pytest.mark.parametrize("transacted", [False, True])
def test_sessions_that_have_timed_out_leave_the_connection_usable(server, queue, engine, transacted, monkeypatch):
    if engine == "proton":
        pytest.importorskip("proton", reason="needs the proton extra")
    with closing(Partition(server.port)) as partition, jmsish.connect(partition.url, engine=engine) as connection:
        consumer, core = connection.create_session().create_consumer(queue), connection._core
        partition.is_healed.clear()
        with monkeypatch.context() as patch:
            patch.setattr(core, "request_deadline", lambda: core.now + 0.05)
            for _ in range(3):
                with pytest.raises(jmsish.OperationTimeoutError):
                    connection.create_session(transacted)
        partition.is_healed.set()
        for _ in range(4):
            session = connection.create_session(transacted=True)
            session.create_producer(queue).send("order")
            session.commit()
            assert consumer.receive(TIMEOUT).body == "order"
