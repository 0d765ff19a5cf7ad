"""A rollback keeps the order and discards its sends on real brokers, also if its caller does not stay for the answer.

The races are the broker's and the router's, so each case is repeated.
"""

import dataclasses
import io
import os
import socket
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from queue import SimpleQueue

import pytest

import jmsish
from jmsish.testing import RouterNetwork
from tests.interop.brokers.dispatch import Dispatch
from tests.interop.support import TIMEOUT, drain_queue, extended, fill, wait_until
from tests.support.relay import UP, Relay

ROUNDS = int(os.environ.get("JMSISH_ORDER_ROLLBACKS", "4"))
"""The number of rollbacks in each test. `tox -e order` raises it."""
MESSAGES = 4

pytestmark = [pytest.mark.timeout(600 + 10 * ROUNDS), pytest.mark.xdist_group("artemis")]
sizes = pytest.mark.parametrize("size", [10, *extended(200_000, 2_500_000)])


class Stall(Relay):
    """Keeps what the client writes while `is_flowing` is clear. Unlike a full socket, that never blocks a write."""

    def __init__(self, port):
        self.is_flowing = threading.Event()
        self.is_flowing.set()
        super().__init__(("127.0.0.1", port))

    def relay(self, source, sink, direction):
        if direction != UP:
            return super().relay(source, sink, direction)
        written = SimpleQueue()
        threading.Thread(target=self._pass_on, args=(written, sink), daemon=True).start()
        try:
            while data := source.recv(1 << 20):
                written.put(data)
        finally:
            written.put(b"")

    def _pass_on(self, written, sink):
        with suppress(OSError):
            while data := written.get():
                self.is_flowing.wait(TIMEOUT)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    @contextmanager
    def stalled(self):
        self.is_flowing.clear()
        try:
            yield
        finally:
            self.is_flowing.set()


@dataclasses.dataclass
class Route:
    broker_url: str
    port: int
    options: dict


@pytest.fixture(scope="module", params=["artemis", *extended("classic", "bundled-router", "dispatch")])
def route(request, get_server, tmp_path_factory):
    """The way to a broker's queues whose names begin with `plain`. Both routers have a link route to Artemis."""
    server = get_server("classic" if request.param == "classic" else "artemis")
    if request.param == "dispatch":
        with Dispatch(tmp_path_factory.mktemp("dispatch"), server) as router:
            router.wait_for_route()
            yield Route(server.url, router.port, {"profile": "artemis"})
    elif request.param == "bundled-router":
        with RouterNetwork("A", routes={"plain": ("A", server.url)}, transport="tcp") as network:
            yield Route(server.url, int(network["A"].url.rpartition(":")[2]), {"profile": "artemis"})
    else:
        yield Route(server.url, server.port, {})


@pytest.fixture(params=["native", *extended("proton")])
def service(request, route):
    if request.param == "proton":
        pytest.importorskip("proton", reason="needs the proton extra")
    with closing(Stall(route.port)) as network:
        with jmsish.connect(network.url, engine=request.param, **route.options) as connection:
            yield Service(route, network, connection)


class TimeLimit(Exception):
    pass


class Service:
    """Bills numbered orders. Each method that takes a size sends an invoice, and has the transaction rolled back."""

    def __init__(self, route, network, connection):
        self.route = route
        self.network = network
        self.connection = connection
        self.orders, self.invoices, self.quiet = (jmsish.Queue(f"plain.{uuid.uuid4().hex}") for _ in range(3))
        self.open()

    def open(self):
        self.session = self.connection.create_session(transacted=True)
        self.consumer = self.session.create_consumer(self.orders)
        self.producer = self.session.create_producer(self.invoices)
        self.idle_consumer = self.session.create_consumer(self.quiet)

    def list_reordered(self, roll_back, size):
        """Run the rounds, and return the order of each in which the messages came back out of turn."""
        reordered = []
        for number in range(ROUNDS):
            fill(self.route.broker_url, self.orders, [str(each).ljust(size) for each in range(MESSAGES)])
            self.consumer.receive(TIMEOUT)
            if number % 2:  # Otherwise large messages are still in flight.
                wait_until(lambda: len(self.consumer._core.buffer) == MESSAGES - 1, "the prefetched messages")
            roll_back(self, size)
            received = [int(self.consumer.receive(TIMEOUT).body[:10]) for _ in range(MESSAGES)]
            self.session.commit()
            if received != list(range(MESSAGES)):
                reordered.append(received)
        return reordered

    @contextmanager
    def time_limit(self):
        """Interrupt the block in its first wait. A real signal could also hit a step, which ends the connection."""
        driver, caller = self.connection._driver, threading.get_ident()
        wait = driver.wait

        def interrupt(future, deadline):
            if threading.get_ident() != caller:
                return wait(future, deadline)
            driver.flush()
            raise TimeLimit

        with pytest.MonkeyPatch.context() as patch, pytest.raises(TimeLimit):
            patch.setattr(driver, "wait", interrupt)
            yield

    def interrupted(self, size):
        with self.network.stalled():
            self.producer.send(bytes(size))
            with self.time_limit():
                self.session.rollback()

    def interrupted_commit(self, size):
        with self.network.stalled(), self.time_limit(), self.session.transaction():
            self.producer.send(bytes(size))

    def timed_out(self, size):
        core = self.connection._core
        options = core.options
        with self.network.stalled():
            self.producer.send(bytes(size))
            core.options = dataclasses.replace(options, request_timeout=0.05)
            with pytest.raises(jmsish.OperationTimeoutError):
                self.session.rollback()
            core.options = options

    def refused(self, size):
        with self.network.stalled(), ThreadPoolExecutor(1) as executor:
            self.producer.send(bytes(size))
            receiving = executor.submit(self.idle_consumer.receive)
            wait_until(lambda: self.idle_consumer._core.waiter, "the other thread's receive")
            with pytest.raises(jmsish.ConcurrencyError):
                self.session.rollback()
            self.connection._driver.call(self.idle_consumer._core.begin_close)
            receiving.result(TIMEOUT)
        self.idle_consumer.close()
        self.idle_consumer = self.session.create_consumer(self.quiet)

    def awaited(self, size):
        self.producer.send(bytes(size))
        self.session.rollback()

    def streamed(self, size):
        self.producer.send(stream=io.BytesIO(bytes(size)))
        self.session.rollback()

    def failed_stream(self, size):
        with pytest.raises(OSError, match="disk"), self.session.transaction():
            self.producer.send(stream=FailingStream(bytes(size)))

    def closed(self, size):
        self.producer.send(bytes(size))
        self.session.close()
        self.open()

    def interrupted_close(self, size):
        with self.network.stalled():
            self.producer.send(bytes(size))
            with self.time_limit():
                self.session.close()
        wait_until(lambda: not self.connection._core.sessions, "the end of the session")
        self.open()


class FailingStream(io.BytesIO):
    def read(self, size=-1):
        if data := super().read(size):
            return data
        raise OSError("the disk has failed")


@sizes
@pytest.mark.parametrize("ending", ["interrupted", "interrupted_commit", "timed_out", "refused", *extended("awaited")])
def test_rollback_keeps_the_order_and_discards_the_send(service, ending, size):
    assert service.list_reordered(getattr(Service, ending), size) == []
    assert drain_queue(service.route.broker_url, service.invoices) == []


@pytest.mark.extended
@pytest.mark.parametrize("size", [500_000])
@pytest.mark.parametrize("ending", ["streamed", "failed_stream", "closed", "interrupted_close"])
def test_stream_and_close_discard_the_send(service, ending, size):
    for _ in range(ROUNDS):
        getattr(service, ending)(size)
    service.producer.send("good")
    service.session.commit()
    assert drain_queue(service.route.broker_url, service.invoices, 1) == ["good"]
