"""Client and broker cores connected directly, without sockets, threads or a real clock."""

from __future__ import annotations

from typing import Any

from jmsish.broker.server.broker import Broker
from jmsish.client.browser import ClientBrowser
from jmsish.client.connection import ClientConnection
from jmsish.client.consumer import ClientConsumer
from jmsish.client.producer import ClientProducer
from jmsish.client.receive import receive
from jmsish.client.session import ClientSession
from jmsish.client.vendors import VENDOR_TABLE
from jmsish.codec.message.sections import delivery_count_of
from jmsish.destination import Destination, Queue
from jmsish.engine.connection import Engine
from jmsish.engine.delivery import Delivery
from jmsish.engine.selection import load_backend
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from jmsish.options import ConnectionOptions


class Rig:
    """Connects any number of client cores to one broker. `pump` passes data until all are idle."""

    def __init__(self, **config: Any) -> None:
        self.time = 1_700_000_000.0
        self.broker = Broker("rig", config or None, clock=lambda: self.time)
        self.pairs: list[tuple[ClientConnection, Any]] = []

    def connect(self, **options: Any) -> ClientConnection:
        engine = Engine(server=False, container_id=f"client-{len(self.pairs)}", backend=load_backend(None))
        core = ClientConnection(engine, ConnectionOptions(**options), lambda: self.time, "rig", VENDOR_TABLE)
        self.pairs.append((core, self.broker.accept(trusted=True)))
        self.run(core.open())
        core.start()
        return core

    def pump(self) -> None:
        moved = True
        while moved:
            moved = False
            for core, server in self.pairs:
                data = core.take_output()
                if data:
                    server.receive(data)
                    moved = True
            self.broker.step()
            for core, server in self.pairs:
                data = server.take_output()
                if data:
                    core.receive(data)
                    moved = True

    def run(self, steps: Any) -> Any:
        """Run an operation. Any wait that is still pending when both sides are idle times out."""
        result, error = None, None
        while True:
            try:
                future, deadline = steps.throw(error) if error is not None else steps.send(result)
            except StopIteration as stop:
                self.pump()
                return stop.value
            self.pump()
            result, error = None, None
            if not future.done():
                error = OperationTimeoutError("both sides are idle")
            elif future.exception() is not None:
                error = future.exception()
            else:
                result = future.result()

    # Application calls

    def session(self, core: ClientConnection, mode: AcknowledgeMode = AcknowledgeMode.TRANSACTED) -> ClientSession:
        return self.run(core.create_session(mode))  # type: ignore[no-any-return]

    def consumer(self, session: ClientSession, queue: str = "q", prefetch: int = 10) -> ClientConsumer:
        consumer = ClientConsumer(session, Queue(queue), prefetch=prefetch)
        self.run(session.add_consumer(consumer))
        return consumer

    def producer(self, session: ClientSession, queue: str | None = "q") -> ClientProducer:
        destination: Destination | None = None if queue is None else Queue(queue)
        producer = ClientProducer(session, destination)
        self.run(producer.attach())
        return producer

    def send(self, *texts: str, queue: str = "q") -> None:
        core = self.connect()
        producer = self.producer(self.session(core, AcknowledgeMode.AUTO), queue)
        for text in texts:
            self.run(producer.send(encode(text), None))
        self.run(core.close())

    def receive(self, consumer: ClientConsumer) -> str | None:
        delivery = self.run(receive(consumer, None, wait=False))
        return None if delivery is None else decode(delivery)


def new_consumer(session: ClientSession, destination: Destination, browsing: bool = False, **options: Any) -> Any:
    return (ClientBrowser if browsing else ClientConsumer)(session, destination, **options)


def encode(text: str) -> bytes:
    """Encode a message with an amqp-value string body (AMQP 1.0, 3.2.8)."""
    data = text.encode()
    return b"\x00\x53\x77\xa1" + bytes([len(data)]) + data


def decode(delivery: Delivery) -> str:
    """Return the body, followed by the delivery count if redelivered: `m1`, `m1*2`."""
    payload = delivery.payload
    at = max(payload.rfind(b"\x00\x53\x77\xa1"), payload.rfind(b"\x00\x53\x75\xa0"))  # RabbitMQ gets text as data
    text = payload[at + 5 :].decode()
    count = delivery_count_of(payload)
    return text if not count else f"{text}*{count + 1}"
