"""A reconnecting client core and a broker core, joined by a transport that can fail at any frame."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from jmsish.broker.server.broker import Broker
from jmsish.client.connection import ClientConnection
from jmsish.client.consumer import ClientConsumer
from jmsish.client.failover import FailoverPolicy
from jmsish.client.producer import ClientProducer
from jmsish.client.recovery import ConnectRequest
from jmsish.client.session import ClientSession
from jmsish.client.vendors import VENDOR_TABLE
from jmsish.destination import Destination, Queue
from jmsish.engine.connection import Engine
from jmsish.errors import ConnectionLostError, JMSError, OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from jmsish.options import ConnectionTarget, parse_url
from tests.support.client.rig import Rig, new_consumer

TO_BROKER, TO_CLIENT = "to broker", "to client"


def take_frame(data: bytearray) -> bytes:
    """Remove and return the first frame or protocol header, or b"" if it is incomplete."""
    if len(data) < 8:
        return b""
    size = 8 if data[:4] == b"AMQP" else int.from_bytes(data[:4], "big")
    if len(data) < size:
        return b""
    frame = bytes(data[:size])
    del data[:size]
    return frame


def create_engine(_: str) -> Engine:
    """Create an engine with a fixed container ID, as for a connection with a client ID."""
    return Engine(server=False, container_id="client")


class CuttingRig:
    """Passes frames one at a time between a failover connection and a broker.

    `cut` is the direction and index of the frame before which the transport fails, counted from the start of the
    first connection. It fails once, and frames in flight are lost.
    """

    def __init__(self, cut: tuple[str, int] | None = None, *, broker: Broker | None = None, **options: Any) -> None:
        self.time = 1_700_000_000.0
        self.broker = broker or Broker("rig", None, clock=lambda: self.time)
        self.cut_at = cut
        self.cuts = 0
        self.moved = {TO_BROKER: 0, TO_CLIENT: 0}
        self.server: Any = None
        self.events: list[Any] = []
        self.errors: list[Any] = []
        self.down = False
        """Whether connection attempts fail."""
        self._pending = {TO_BROKER: bytearray(), TO_CLIENT: bytearray()}
        self._steps: Any = None
        self._wait: tuple[Future[Any], float | None] | None = None
        target = parse_url("failover:(vm://rig)", **options)
        self.core = self._create_connection(target)
        self.core.notifier.event_listener = self.events.append
        self.core.notifier.exception_listener = self.errors.append
        self.core.start_failover(send_open=True)
        self.pump()
        self.run(self.core.open())
        self.core.start()

    def _create_connection(self, target: ConnectionTarget) -> ClientConnection:
        endpoint = target.targets[0]
        core = ClientConnection(
            create_engine("client"), endpoint.options, lambda: self.time, endpoint.peer, VENDOR_TABLE
        )
        core.failover = FailoverPolicy(target)
        return core

    # Transport

    def pump(self) -> None:
        """Pass frames until both sides are idle. The clock advances only over reconnect delays."""
        while True:
            while self._move():
                self._run_reconnect()
            self._run_reconnect()
            if self._busy():
                continue
            if self._wait is None or self._wait[1] is None or isinstance(self._wait[0], ConnectRequest):
                self._run_callbacks()
                return
            if self._wait[0].done() or not self.core.offline or self.down:
                self._run_callbacks()
                return
            self.core.now = max(self.core.now, self._wait[1])

    def _busy(self) -> bool:
        return bool(
            self.server is not None and self.core.engine.output_size and not self.core.engine.output_closed
        ) or (self._wait is not None and self._wait[0].done())

    def _run_callbacks(self) -> None:
        calls, self.core.calls[:] = list(self.core.calls), []
        for call, arguments in calls:
            call(*arguments)

    def _move(self) -> bool:
        """Pass one frame in each direction and return whether there was any."""
        if self.server is None:
            return False
        self._pending[TO_BROKER] += self.core.take_output()
        self.broker.step()
        self._pending[TO_CLIENT] += self.server.take_output()
        moved = False
        for direction, receive in ((TO_BROKER, self._serve), (TO_CLIENT, self.core.receive)):
            frame = take_frame(self._pending[direction])
            if not frame:
                continue
            if self.cut_at == (direction, self.moved[direction]):
                self.cut_at = None
                self.cut()
                return True
            self.moved[direction] += 1
            receive(frame)
            moved = True
        return moved

    def _serve(self, data: bytes) -> None:
        self.server.receive(data)
        self.broker.step()

    def cut(self) -> None:
        """Discard the frames in flight and signal EOF to both ends."""
        self.cuts += 1
        server, self.server = self.server, None
        self._pending = {TO_BROKER: bytearray(), TO_CLIENT: bytearray()}
        server.receive_eof()
        self.broker.step()
        self.core.receive_eof()

    def _run_reconnect(self) -> None:
        """Advance the reconnect operation, as a driver does in the background."""
        if self._steps is None:
            if not self.core.offline or self.core.failure is not None:
                return
            self._steps = self.core.reconnect()
            self._step(None, None)
        while self._wait is not None:
            future, deadline = self._wait
            if isinstance(future, ConnectRequest) and not future.done():
                self._open_transport(future)
            if future.done():
                error = future.exception()
                self._step(None if error else future.result(), error)
            elif deadline is not None and self.core.now >= deadline:
                self._step(None, OperationTimeoutError("timed out"))
            else:
                return

    def _step(self, result: Any, error: BaseException | None) -> None:
        try:
            self._wait = self._steps.throw(error) if error is not None else self._steps.send(result)
        except StopIteration:
            self._steps = self._wait = None

    def _open_transport(self, dial: ConnectRequest) -> None:
        if self.server is not None:
            self.server.receive_eof()
        if self.down:
            dial.set_exception(ConnectionLostError("connection refused"))
            return
        self._pending = {TO_BROKER: bytearray(), TO_CLIENT: bytearray()}
        self.server = self.broker.accept(trusted=True)
        self.core.start_engine(dial.target, create_engine)
        dial.set_result(None)

    # Application calls

    def run(self, steps: Any) -> Any:
        """Run an operation. Any wait that is still pending when both sides are idle times out."""
        result, error = None, None
        while True:
            try:
                future, _ = steps.throw(error) if error is not None else steps.send(result)
            except StopIteration as stop:
                self.pump()
                return stop.value
            except BaseException:
                self.pump()
                raise
            self.pump()
            result, error = None, None
            if not future.done():
                error = OperationTimeoutError("both sides are idle")
            elif future.exception() is not None:
                error = future.exception()
            else:
                result = future.result()

    def outcome(self, steps: Any) -> Any:
        """Return the result of an operation, or the JMSError that it raises."""
        try:
            return self.run(steps)
        except JMSError as error:
            return error

    def wait(self, future: Future[Any]) -> Any:
        self.pump()
        assert future.done(), "both sides are idle"
        return future.exception() or future.result()

    def session(self, mode: AcknowledgeMode = AcknowledgeMode.AUTO) -> ClientSession:
        return self.run(self.core.create_session(mode))  # type: ignore[no-any-return]

    def consumer(self, session: ClientSession, queue: str | Destination = "q", **options: Any) -> ClientConsumer:
        destination = Queue(queue) if isinstance(queue, str) else queue
        consumer = new_consumer(session, destination, **{"prefetch": 10, **options})
        self.run(session.add_consumer(consumer))
        return consumer

    def producer(self, session: ClientSession, queue: str | Destination | None = "q") -> ClientProducer:
        producer = ClientProducer(session, Queue(queue) if isinstance(queue, str) else queue)
        self.run(producer.attach())
        return producer

    def close(self) -> None:
        self.run(self.core.close())

    def disconnect(self) -> None:
        """Signal EOF to the broker."""
        if self.server is not None:
            self.server.receive_eof()
            self.server = None
        self.broker.step()


def every_cut(conversation: Callable[[CuttingRig], object], **options: Any) -> list[tuple[str, int] | None]:
    """Return every point at which the conversation can be cut, plus None for no cut."""
    rig = CuttingRig(**options)
    conversation(rig)
    return [None, *((direction, number) for direction, count in rig.moved.items() for number in range(count))]


def remaining_messages(rig: CuttingRig, queue: str = "q") -> list[str]:
    """Disconnect the client, then consume and return everything on the queue."""
    rig.disconnect()
    other = Rig()
    other.broker = rig.broker
    consumer = other.consumer(other.session(other.connect(), AcknowledgeMode.AUTO), queue, prefetch=100)
    return list(iter(lambda: other.receive(consumer), None))


def bodies(messages: list[str]) -> list[str]:
    """Strip the delivery counts from decoded messages."""
    return [text.partition("*")[0] for text in messages]
