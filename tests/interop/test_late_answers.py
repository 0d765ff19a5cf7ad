"""A connection survives the answers to requests that were given up during a network partition."""

import asyncio
import socket
import threading
from contextlib import closing

import pytest

import jmsish
import jmsish.aio
from tests.interop.support import TIMEOUT, extended, on_brokers
from tests.support.relay import Relay

BEGIN = b"\x00\x53\x11"


class Partition(Relay):
    """Holds all data while `is_healed` is clear, and then passes it on in one piece."""

    def __init__(self, port):
        self.is_healed = threading.Event()
        self.is_healed.set()
        self.starts_at = None
        """Bytes whose arrival starts a partition, which holds them too."""
        self.has_started = threading.Event()
        super().__init__(("127.0.0.1", port))

    def relay(self, source, sink, direction):
        while data := source.recv(65536, socket.MSG_PEEK):
            if not self.has_started.is_set() and self.starts_at is not None and self.starts_at in data:
                self.is_healed.clear()
                self.has_started.set()
            self.is_healed.wait(TIMEOUT)
            sink.sendall(source.recv(65536))
        sink.shutdown(socket.SHUT_WR)


@pytest.fixture(params=["native", "proton"])
def engine(request):
    if request.param == "proton":
        pytest.importorskip("proton", reason="needs the proton extra")
    return request.param


@on_brokers("artemis", *extended("classic", "broker-j"))
@pytest.mark.parametrize("transacted", [False, True])
def test_sessions_that_have_timed_out_leave_the_connection_usable(server, queue, engine, transacted, monkeypatch):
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


@on_brokers("artemis", *extended("classic"))
def test_subscription_that_has_timed_out_can_be_opened_again(server, queue, engine, monkeypatch):
    topic = jmsish.Topic(f"{queue.name}.topic")
    with (
        closing(Partition(server.port)) as partition,
        jmsish.connect(partition.url, engine=engine, client_id=queue.name, request_timeout=TIMEOUT) as connection,
    ):
        session, core = connection.create_session(), connection._core
        session.create_durable_consumer(topic, "orders").close()
        session.create_producer(topic).send("order")
        partition.is_healed.clear()
        with monkeypatch.context() as patch:
            patch.setattr(core, "request_deadline", lambda: core.now + 0.05)
            with pytest.raises(jmsish.OperationTimeoutError):
                session.create_durable_consumer(topic, "orders")
        partition.is_healed.set()
        assert session.create_durable_consumer(topic, "orders").receive(TIMEOUT).body == "order"


@on_brokers("artemis", *extended("classic", "broker-j"))
@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.parametrize("kind", ["consumer", "producer", "session"])
def test_close_during_a_restore_is_answered(server, queue, engine, kind, transacted):
    async def run(partition):
        async with jmsish.aio.connect(
            f"failover:({partition.url})", engine=engine, close_timeout=TIMEOUT
        ) as connection:
            session = subject = await connection.create_session(transacted)
            if kind != "session":
                subject = await getattr(session, f"create_{kind}")(queue)
            partition.starts_at = BEGIN
            partition.cut()
            assert await asyncio.to_thread(partition.has_started.wait, TIMEOUT)
            restored_engine = connection._core.engine
            close = asyncio.create_task(subject.close())
            while not subject._core.closed or restored_engine.out_size:
                await asyncio.sleep(0)
            partition.is_healed.set()
            await close
            session = await connection.create_session()
            await (await session.create_producer(queue)).send("order")
            assert (await (await session.create_consumer(queue)).receive(TIMEOUT)).body == "order"
            assert connection._core.engine is restored_engine

    with closing(Partition(server.port)) as partition:
        asyncio.run(run(partition))


@on_brokers("artemis")
@pytest.mark.parametrize(("prefetch", "received"), [(0, 1), (0, 3), (1000, 1)])
def test_session_close_that_has_timed_out_leaves_the_connection_usable(server, queue, prefetch, received, monkeypatch):
    """The close times out in a drain, which without prefetch is its last fetch. The broker's fault is a race."""
    bodies = ["a", "b", "c", "d"]
    with closing(Partition(server.port)) as partition, jmsish.connect(partition.url, prefetch=prefetch) as connection:
        core = connection._core
        for _ in range(8):
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            producer, consumer = session.create_producer(queue), session.create_consumer(queue)
            for body in bodies:
                producer.send(body)
            for _ in range(received):
                consumer.receive(TIMEOUT)
            partition.is_healed.clear()
            with monkeypatch.context() as patch:
                patch.setattr(core, "close_deadline", lambda: core.now + 0.05)
                with pytest.raises(jmsish.OperationTimeoutError):
                    session.close()
            partition.is_healed.set()
            with connection.create_session() as successor:
                consumer = successor.create_consumer(queue)
                assert sorted(consumer.receive(TIMEOUT).body for _ in bodies) == bodies
