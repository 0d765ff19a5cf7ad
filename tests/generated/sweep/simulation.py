"""Runs the asyncio API against broker cores with no I/O and no real time, so that every run is the same."""

import asyncio
import itertools
import selectors
import sys
import threading
import time
from collections import deque
from contextlib import contextmanager

from jmsish._util import time as _time
from jmsish.broker.emulation.broker import create_broker
from tests.generated.sweep.faults import HOST, split_frames

LATENCY = 0.001


class _Clock(selectors.SelectSelector):
    """Skips the time for which the event loop would sleep."""

    now = 1000.0
    turn_seconds = 1e-6  # Time passes in a busy loop too, so that a timeout can end it.

    def select(self, timeout=None):
        assert timeout is not None, "every task waits, and no timer is set"
        self.now += timeout + self.turn_seconds
        return []


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop whose connections are in memory.

    With `splits`, frames arrive one by one, and tasks run in between. Otherwise, all that is in flight arrives at once,
    even the end of the connection. That is what a thread sees if another one does the reading.
    """

    def __init__(self, splits):
        self._clock = _Clock()
        super().__init__(self._clock)
        self.splits = splits
        self.servers = {}
        """The protocol factory for each port. Remove one to refuse connections."""
        self._ports = itertools.count(1)

    def time(self):
        return self._clock.now

    def expect_busy_waits(self):
        """Let time pass faster while the loop is busy, as it is throughout a cancelled AnyIO scope."""
        self._clock.turn_seconds = LATENCY / 4

    def run_in_executor(self, executor, function, *arguments):
        """Use no thread, because the clock would not wait for it."""

        async def run():
            return function(*arguments)

        return self.create_task(run())

    def listen(self, factory):
        port = next(self._ports)
        self.servers[port] = factory
        return port

    async def create_connection(self, factory, host, port):
        await asyncio.sleep(LATENCY)
        if port not in self.servers:
            raise ConnectionRefusedError
        near = _Transport(self, factory())
        far = _Transport(self, self.servers[port]())
        near.peer = far
        far.peer = near
        far.protocol.connection_made(far)
        near.protocol.connection_made(near)
        return near, near.protocol


class _Transport(asyncio.Transport):
    def __init__(self, loop, protocol):
        super().__init__()
        self.protocol = protocol
        self.peer = None
        self._loop = loop
        self._in_flight = deque()  # None marks the end.
        self._partial_frame = bytearray()
        self._is_closing = False

    def write(self, data):
        self._partial_frame += data
        for frame in split_frames(self._partial_frame):
            self._send(frame)

    def write_eof(self):
        self._send(None)

    def _send(self, frame):
        if not self._in_flight:
            self._loop.call_later(LATENCY, self._deliver)
        self._in_flight.append(frame)

    def _deliver(self):
        count = 1 if self._loop.splits else len(self._in_flight)
        frames = [self._in_flight.popleft() for _ in range(count)]
        if self._in_flight:
            self._loop.call_later(LATENCY / 10, self._deliver)
        peer = self.peer
        if frames[0] is not None and not peer._is_closing:
            peer.protocol.data_received(b"".join(itertools.takewhile(bool, frames)))
        if None in frames and not peer._is_closing:
            peer._is_closing = True
            peer.write_eof()
            peer._lose()

    def close(self):
        if not self._is_closing:
            self._is_closing = True
            self.write_eof()
            self._loop.call_soon(self._lose)

    abort = close

    def _lose(self):
        self.protocol.connection_lost(None)
        self.protocol = None

    def is_closing(self):
        return self._is_closing

    def get_write_buffer_size(self):
        return 0


class SimulatedBroker:
    """The core of the bundled broker, listening in the running `SimulatedLoop`."""

    def __init__(self, config=None, **options):
        self._loop = asyncio.get_running_loop()
        self.core = create_broker("simulated", config, clock=time.time, **options)
        self.transports = {}
        self.port = self._loop.listen(lambda: _BrokerProtocol(self))
        self.url = f"amqp://{HOST}:{self.port}"
        self._tick()

    def _tick(self):
        for connection in self.transports:
            connection.tick(self._loop.time())
        self.step()
        self._loop.call_later(0.5, self._tick)

    def step(self):
        self.core.step()
        while self.core.unfinished:
            self.core.step()
        for connection, transport in self.transports.items():
            while data := connection.take_output():
                transport.write(data)
            if connection.closed:
                transport.close()


class _BrokerProtocol(asyncio.Protocol):
    def __init__(self, broker):
        self._broker = broker
        self._connection = broker.core.accept(trusted=False)

    def connection_made(self, transport):
        self._broker.transports[self._connection] = transport

    def data_received(self, data):
        self._connection.receive(data)
        self._broker.step()

    def connection_lost(self, error):
        del self._broker.transports[self._connection]
        self._connection.receive_eof()
        self._broker.step()


@contextmanager
def _library_clock(loop):
    """Give the library the loop's time in this thread, even in modules that it imports meanwhile."""
    real = time.monotonic
    unfrozen = _time.monotonic
    thread = threading.get_ident()

    def monotonic():
        return loop.time() if threading.get_ident() == thread else real()

    def replace(old, new):
        for name, module in sys.modules.copy().items():
            if name.startswith("jmsish") and vars(module).get("monotonic") is old:
                module.monotonic = new

    replace(real, monotonic)
    replace(unfrozen, monotonic)
    time.monotonic = monotonic
    try:
        yield
    finally:
        thread = None
        time.monotonic = real
        replace(monotonic, unfrozen)


def simulate(coroutine, splits=False):
    """Run a coroutine in a new `SimulatedLoop`, and return its result."""
    loop = SimulatedLoop(splits)
    with _library_clock(loop):
        try:
            return loop.run_until_complete(coroutine)
        finally:
            for task in asyncio.all_tasks(loop):
                task.cancel()
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.close()
