"""The in-process bridge between two brokers."""

from __future__ import annotations

import threading

import pytest

from jmsish.embedded.server.bridge import connect_drivers
from jmsish.embedded.server.driver import BrokerDriver
from tests.support.drivers.server import TIMEOUT
from tests.support.drivers.toy import ToyBroker, ToyConnection


class Requester(ToyConnection):
    """Requests a flood of lines and counts the bytes received."""

    def __init__(self, broker: ToyBroker, count: int, size: int) -> None:
        super().__init__(broker, True, None, "vm://far")
        self.left = count * size
        self.has_all = threading.Event()
        broker.connections.append(self)
        self.write_line(b"flood %d %d" % (count, size))

    def receive(self, data: bytes) -> None:
        self.left -= len(data.removeprefix(b"hello\n"))
        if not self.left:
            self.has_all.set()


@pytest.mark.parametrize("size", [10, 10_000])
def test_large_reply_arrives_completely(size: int) -> None:
    """A reply above the output limit resumes once the other broker has consumed it."""
    near_core = ToyBroker()
    near = BrokerDriver(near_core, name="near", clock=near_core.clock)
    far = BrokerDriver(ToyBroker(), name="far", clock=lambda: 0.0)
    requester = Requester(near_core, 3000, size)
    connect_drivers(near, lambda: requester, far)
    assert requester.has_all.wait(TIMEOUT)
    near.stop()
    far.stop()
