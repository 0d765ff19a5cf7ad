"""A plain AMQP client, without the JMS mapping, that sends and receives encoded messages."""

from __future__ import annotations

import socket
from collections.abc import Callable
from types import TracebackType

from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.engine.delivery import Delivery
from jmsish.sasl.negotiation import SaslClient
from tests.support.jms.api import Api
from tests.support.jms.blocking import TIMEOUT
from tests.support.relay import undelayed


class ForeignClient:
    """A context manager for one TCP connection with one session."""

    def __init__(self, api: Api) -> None:
        self._socket = undelayed(socket.create_connection((api.listener.host, api.listener.port), timeout=TIMEOUT))
        self._engine = Engine(server=False, container_id="foreign", sasl=SaslClient(username=None, password=None))
        self._engine.open()
        self._session = self._engine.begin()
        self._received: list[Delivery] = []
        self._accepted = 0
        self._links = 0

    def __enter__(self) -> ForeignClient:
        return self

    def __exit__(self, exc_type: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._engine.close()
        self._socket.sendall(self._engine.take_output())
        self._socket.close()

    def put(self, queue: str, *payloads: bytes) -> None:
        """Send encoded messages and wait until the broker has accepted them."""
        self._links += 1
        link = self._session.sender(
            f"to-{self._links}", source=Source(), target=Target(address=queue, capabilities=("queue",))
        )
        self._pump_until(lambda: link.credit >= len(payloads))
        expected = self._accepted + len(payloads)
        for payload in payloads:
            link.send(payload)
        self._pump_until(lambda: self._accepted == expected)

    def take(self, queue: str, count: int = 1) -> list[bytes]:
        """Receive and accept `count` messages and return their encoded form."""
        self._links += 1
        source = Source(address=queue, capabilities=("queue",))
        link = self._session.receiver(f"from-{self._links}", source=source, target=Target())
        link.flow(count)
        self._pump_until(lambda: len(self._received) == count)
        received, self._received = self._received, []
        for delivery in received:
            self._session.disposition(delivery, ACCEPTED, True)
        link.detach(closed=True)
        self._pump_until(lambda: not link.remote_attached)
        return [delivery.payload for delivery in received]

    def _pump_until(self, condition: Callable[[], bool]) -> None:
        while True:
            output = self._engine.take_output()
            if output:
                self._socket.sendall(output)
            if condition():
                return
            data = self._socket.recv(1 << 16)
            assert data, "the broker hung up"
            self._engine.receive(data)
            for event in self._engine.take_events():
                if event[0] == events.DELIVERED:
                    self._received.append(event[2])
                elif event[0] == events.DISPOSED:
                    assert event[3] == ACCEPTED, f"the broker did not accept the message: {event[3]}"
                    self._accepted += len(event[2])
                elif event[0] in (events.FAILED, events.CLOSED):
                    raise AssertionError(f"the broker ended the connection: {event[1]}")
