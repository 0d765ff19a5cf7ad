"""A forked child must not use, or wait for, its parent's connections and brokers."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

import jmsish
from jmsish import aio
from jmsish.drivers.client.threaded import ThreadedDriver
from tests.support.drivers.aio import LOOPS, run_on
from tests.support.jms.blocking import TIMEOUT, Blocking, inline
from tests.support.jms.tls import client_context, server_context

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork"),
    pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning"),
]

QUEUE = jmsish.Queue("q")
TRANSPORTS = ["vm", "tcp", "tls", "ws", "wss"]


def in_child(action: Callable[[], object] = lambda: None) -> None:
    """Run the action in a forked child and assert that it succeeds."""
    child = os.fork()
    if not child:
        code = 1
        try:
            action()
            code = 0
        finally:
            os._exit(code)
    codes: list[int] = []
    waiting = threading.Thread(target=lambda: codes.append(os.waitpid(child, 0)[1]), daemon=True)
    waiting.start()
    waiting.join(TIMEOUT)
    if waiting.is_alive():
        os.kill(child, signal.SIGKILL)
        raise AssertionError("the child process hung")
    assert codes == [0]


def connect_over(broker: jmsish.EmbeddedBroker, transport: str) -> jmsish.Connection:
    if transport == "vm":
        return jmsish.connect(broker.url)
    secure = transport in ("tls", "wss")
    listener = broker.listen(
        protocol="ws" if transport in ("ws", "wss") else "amqp", ssl_context=server_context() if secure else None
    )
    return jmsish.connect(listener.url, ssl_context=client_context()) if secure else jmsish.connect(listener.url)


def held_by_other_thread(*locks: Any) -> ExitStack:
    """Hold the locks in another thread until the returned context exits."""
    held, release = threading.Event(), threading.Event()

    def hold() -> None:
        with ExitStack() as stack:
            for lock in locks:
                stack.enter_context(lock)
            held.set()
            release.wait(TIMEOUT)

    thread = threading.Thread(target=hold)
    thread.start()
    assert held.wait(TIMEOUT)
    stack = ExitStack()
    stack.callback(thread.join)
    stack.callback(release.set)
    return stack


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_child_close_does_not_affect_parent(transport: str) -> None:
    with jmsish.EmbeddedBroker() as broker, connect_over(broker, transport) as connection:
        session = connection.create_session(transacted=True)
        producer, consumer = session.create_producer(QUEUE), session.create_consumer(QUEUE)
        producer.send("before")
        in_child(connection.close)
        producer.send("after")
        session.commit()
        assert [consumer.receive(timeout=TIMEOUT).text for _ in range(2)] == ["before", "after"]
        session.commit()


def run_with_connection(runtime, url, scenario, **options):
    async def use(connection):
        try:
            await scenario(connection)
        finally:
            await connection.close()

    async def connect_and_use():
        await use(await aio.connect(url, **options))

    if runtime == "threads":
        inline(use(Blocking(jmsish.connect(url, **options))))
    else:
        run_on(runtime, connect_and_use())


@pytest.mark.parametrize("transport", ["vm", "tcp", "tls"])
@pytest.mark.parametrize("runtime", ["threads", *LOOPS])
def test_connection_works_only_in_the_parent(runtime, transport, broker):
    async def scenario(connection):
        session = await connection.create_session()
        producer, consumer = await session.create_producer(QUEUE), await session.create_consumer(QUEUE)

        async def use_in_child():
            with pytest.raises(jmsish.ConnectionLostError, match="belongs to the parent process"):
                await producer.send("from the child")
            await connection.close()

        def action():
            if runtime == "threads":
                inline(use_in_child())
            else:
                with ThreadPoolExecutor(1) as pool:  # this thread is still inside the parent's loop
                    pool.submit(asyncio.run, use_in_child()).result()

        in_child(action)
        await producer.send("from the parent")
        assert (await consumer.receive(TIMEOUT)).text == "from the parent"

    url = (
        broker.url
        if transport == "vm"
        else broker.listen(ssl_context=server_context() if transport == "tls" else None).url
    )
    run_with_connection(runtime, url, scenario, **({"ssl_context": client_context()} if transport == "tls" else {}))


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="reads /proc")
@pytest.mark.parametrize("runtime", ["threads", *LOOPS])
def test_child_does_not_keep_a_connection_open(runtime, broker):
    """Otherwise the broker would hold the messages of a parent that has died."""

    def list_sockets():
        links = {os.path.realpath(f"/proc/self/fd/{name}").rpartition("/")[2] for name in os.listdir("/proc/self/fd")}
        return {link for link in links if link.startswith("socket:")}

    async def scenario(connection):
        transport = getattr(connection, "raw", connection)._driver.transport
        sock = transport if runtime == "threads" else transport._transport.get_extra_info("socket")
        name = f"socket:[{os.fstat(sock.fileno()).st_ino}]"

        def assert_closed():
            assert name not in list_sockets()

        assert name in list_sockets()
        in_child(assert_closed)

    run_with_connection(runtime, broker.listen().url, scenario)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_child_ignores_held_connection_locks(transport: str) -> None:
    with jmsish.EmbeddedBroker() as broker, connect_over(broker, transport) as connection:
        driver: ThreadedDriver = connection._driver
        layer = getattr(driver.transport, "_layer", None)
        parts = (layer, getattr(layer, "_lower", None), getattr(layer, "_upper", None))
        locks = [part._lock for part in parts if hasattr(part, "_lock")]
        locks += [driver.transport._write_lock] if hasattr(driver.transport, "_write_lock") else []
        with held_by_other_thread(driver.lock, *locks):
            in_child(connection.close)


def test_child_does_not_run_the_parent_broker() -> None:
    """Otherwise it would redeliver the parent's unsettled messages over the inherited sockets."""
    with jmsish.EmbeddedBroker() as broker:
        listener = broker.listen()
        with jmsish.connect(broker.url) as local, jmsish.connect(listener.url) as other:
            session = local.create_session(transacted=True)
            producer, consumer = session.create_producer(QUEUE), session.create_consumer(QUEUE)
            producer.send("taken")
            session.commit()
            assert consumer.receive(timeout=TIMEOUT).text == "taken"
            competitor = other.create_session().create_consumer(QUEUE)
            in_child()
            assert competitor.receive_no_wait() is None
            session.commit()
            assert competitor.receive_no_wait() is None


def test_child_can_reuse_the_broker_name() -> None:
    with jmsish.EmbeddedBroker("one") as broker:
        listener = broker.listen()

        def action() -> None:
            assert not broker.is_running and not broker.listeners
            with pytest.raises(jmsish.ConnectionLostError, match="no broker of that name"):
                jmsish.connect(broker.url)
            with pytest.raises(jmsish.IllegalStateError, match="belongs to the parent process"):
                broker.queues()
            broker.stop()
            listener.close()
            for child_broker in (jmsish.EmbeddedBroker("one"), broker):
                with child_broker, jmsish.connect(child_broker.listen().url) as connection:
                    session = connection.create_session()
                    session.create_producer(QUEUE).send("the child's")
                    assert session.create_consumer(QUEUE).receive(timeout=TIMEOUT) is not None

        in_child(action)
        with jmsish.connect(listener.url) as connection:
            assert connection.create_session().create_consumer(QUEUE).receive_no_wait() is None


def test_child_ignores_held_broker_locks() -> None:
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        broker.listen()
        driver = broker._driver
        locks = [broker._lifecycle_lock, driver._lock, driver._alarm._changed, driver.tasks._pool._changed]

        def action() -> None:
            connection.close()
            broker.stop()
            with broker, jmsish.connect(broker.url):
                pass

        with held_by_other_thread(*locks):
            in_child(action)


def test_child_does_not_keep_parent_sockets_open() -> None:
    resume, resume_writer = os.pipe()
    ready, ready_writer = os.pipe()
    broker = jmsish.EmbeddedBroker()
    broker.start()
    listener = broker.listen()
    peer = socket.create_connection((listener.host, listener.port), TIMEOUT)
    peer.sendall(b"AMQP\x00\x01\x00\x00")
    assert peer.recv(8) == b"AMQP\x00\x01\x00\x00"  # The broker has accepted the connection.
    child = os.fork()
    if not child:
        os.close(resume_writer)
        os.write(ready_writer, b"!")
        os.read(resume, 1)
        os._exit(0)
    os.close(resume)
    try:
        assert os.read(ready, 1) == b"!"  # The child has now closed its inherited sockets.
        broker.stop()
        while peer.recv(1 << 16):
            pass
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((listener.host, listener.port), TIMEOUT)
    finally:
        for descriptor in (resume_writer, ready, ready_writer):
            os.close(descriptor)
        os.waitpid(child, 0)
        peer.close()


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_child_does_not_wait_for_parent_callbacks(transport: str) -> None:
    barrier, resume = threading.Barrier(3), threading.Event()

    def run(*_: object) -> None:
        barrier.wait(TIMEOUT)
        resume.wait(TIMEOUT)

    with jmsish.EmbeddedBroker() as broker, connect_over(broker, transport) as connection:
        session, sending = connection.create_session(), connection.create_session()
        consumer, producer = session.create_consumer(QUEUE), sending.create_producer(QUEUE)
        consumer.listener = run
        connection.start()
        producer.send("x", on_completion=run)
        barrier.wait(TIMEOUT)
        try:
            for close in (consumer.close, producer.close, session.close, connection.close):
                in_child(close)
        finally:
            resume.set()
