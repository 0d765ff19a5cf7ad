"""After a call that holds the GIL, each driver reads what has arrived before it judges the broker silent."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from concurrent.futures import Future

import pytest

import jmsish
from jmsish import aio
from jmsish.codec.frames import EMPTY_FRAME
from jmsish.drivers.client import threaded
from tests.support.drivers.aio import LOOPS, run_on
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


def stand_still_with_threads(url, standstills, awaits_loss):
    with jmsish.connect(url) as connection, Standstills(connection) as reader:
        loss = Future()
        connection.exception_listener = loss.set_result
        reader.run(*standstills)
        connection._driver.catch_up()
        return loss.result(TIMEOUT) if awaits_loss else connection._core.failure


async def stand_still_in_a_loop(url, standstills, awaits_loss):
    async with aio.connect(url) as connection:
        driver, loss = connection._driver, asyncio.Future()
        connection.exception_listener = loss.set_result
        driver.tick()  # the timers see the broker's last frame
        with pytest.MonkeyPatch.context() as patch:
            for seconds, meanwhile in standstills:
                meanwhile()
                lose_time(patch, driver, seconds)
                driver.tick()  # as the loop does before it polls again
                await driver.catch_up()
            if awaits_loss:
                return await loss
            driver.tick()
        return connection._core.failure


def lose_time(patch, driver, seconds):
    clock = driver.time
    patch.setattr(driver, "time", lambda: clock() + seconds)


@pytest.fixture(params=["threads", *LOOPS])
def stand_still(request, relay):
    """A function that takes a connection through standstills, and returns its failure or None."""

    def run(*standstills, awaits_loss=False):
        if request.param == "threads":
            return stand_still_with_threads(relay.url, standstills, awaits_loss)
        return run_on(request.param, stand_still_in_a_loop(relay.url, standstills, awaits_loss))

    return run


@pytest.mark.parametrize("earlier", [[], [(10, do_nothing)]], ids=["one call", "after a shorter call"])
def test_heartbeat_in_the_socket_keeps_the_connection(stand_still, relay, earlier):
    assert stand_still(*earlier, (65, relay.send_heartbeat)) is None


def test_heartbeats_keep_the_connection_through_successive_calls(stand_still, relay):
    assert stand_still(*[(65, relay.send_heartbeat)] * 3) is None


def test_silent_broker_is_still_noticed(stand_still):
    assert "local-idle-timeout" in str(stand_still((65, do_nothing), awaits_loss=True))


def test_silent_broker_is_noticed_although_every_timer_is_late(relay):
    async def scenario():
        async with aio.connect(relay.url) as connection:
            with pytest.MonkeyPatch.context() as patch:
                for _ in range(8):
                    lose_time(patch, connection._driver, 10)
                    connection._driver.tick()
            assert "local-idle-timeout" in str(connection._core.failure)

    run_on("asyncio", scenario())


def test_late_timer_does_not_put_off_the_heartbeat(relay):
    async def scenario():
        async with aio.connect(relay.url) as connection:
            driver, written = connection._driver, []
            await connection.create_session()
            driver.tick()
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(driver.transport, "write", written.append)
                lose_time(patch, driver, 20)
                driver.tick()
                driver.flush()
            assert written == [EMPTY_FRAME]

    run_on("asyncio", scenario())


@pytest.mark.parametrize("loop", LOOPS)
def test_response_in_the_socket_is_no_timeout_in_a_loop(loop, relay, monkeypatch):
    async def scenario():
        async with aio.connect(relay.url) as connection:
            driver, response = connection._driver, Future()

            def stand_still():
                relay.send_heartbeat()
                lose_time(patch, driver, 5)

            with monkeypatch.context() as patch:
                patch.setattr(driver.core, "receive", response.set_result)
                driver.loop.call_later(0, stand_still)  # just before the wait's own timer
                assert await driver.wait(response, driver.time()) == EMPTY_FRAME

    run_on(loop, scenario())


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
