"""After a call that holds the GIL, the threaded driver reads what has arrived before it judges the broker silent."""

from __future__ import annotations

import threading
import time
from collections import deque
from concurrent.futures import Future

import pytest

import jmsish
from jmsish.codec.frames import EMPTY_FRAME
from jmsish.drivers.client import threaded
from tests.support.drivers.calls import TIMEOUT
from tests.support.relay import Relay


class HeartbeatRelay(Relay):
    def reach(self, near):
        self._client = near
        return super().reach(near)

    def send_heartbeat(self):
        self._client.sendall(EMPTY_FRAME)


class Standstills:
    """Moves a driver's clock on just after an empty read, as if the reader had then waited for the GIL."""

    def __init__(self, connection):
        self._planned = deque()
        self._lost_seconds = 0.0
        self._ended = threading.Event()
        self._driver = connection._driver
        self._recv = self._driver._recv

    def __enter__(self):
        self._driver._recv = self._recv_and_stand_still
        self._driver.time = lambda: time.monotonic() + self._lost_seconds
        return self

    def __exit__(self, *exc_info):
        self._lost_seconds = 0.0

    def run(self, *standstills):
        """Go through pairs of a duration and of what happens meanwhile, with one read between any two."""
        # The first two let the timers see the broker's last frame.
        self._planned.extend([(1, do_nothing), (1, do_nothing), *standstills])
        self._driver.transport.interrupt()
        assert self._ended.wait(TIMEOUT)

    def _recv_and_stand_still(self, transport, timeout):
        data = self._recv(transport, timeout)
        if data is None and self._planned:
            seconds, meanwhile = self._planned.popleft()
            meanwhile()
            self._lost_seconds += seconds
            if not self._planned:
                self._ended.set()
        return data


def do_nothing():
    pass


@pytest.fixture
def relay():
    with jmsish.EmbeddedBroker() as broker:
        listener = broker.listen()
        relay = HeartbeatRelay((listener.host, listener.port))
        yield relay
        relay.close()


@pytest.mark.parametrize("earlier", [[], [(10, do_nothing)]], ids=["one call", "after a shorter call"])
def test_heartbeat_in_the_socket_keeps_the_connection(relay, earlier):
    with jmsish.connect(relay.url) as connection, Standstills(connection) as standstills:
        standstills.run(*earlier, (65, relay.send_heartbeat))
        connection._driver.catch_up()
        assert not connection.is_closed


def test_silent_broker_is_still_noticed(relay):
    with jmsish.connect(relay.url) as connection, Standstills(connection) as standstills:
        failure = Future()
        connection.exception_listener = failure.set_result
        standstills.run((65, do_nothing))
        assert "local-idle-timeout" in str(failure.result(TIMEOUT))


def test_response_in_the_socket_is_no_timeout(relay, monkeypatch):
    with jmsish.connect(relay.url) as connection, monkeypatch.context() as patch:
        driver = connection._driver
        response = Future()
        # Keep the standby thread from reading, as a call that holds the GIL would.
        patch.setattr(threaded, "STANDBY_DELAY", TIMEOUT)
        connection.create_session()
        patch.setattr(driver.core, "receive", response.set_result)
        relay.send_heartbeat()
        assert driver.wait(response, driver.time() - 5) == EMPTY_FRAME
