"""What both drivers do if the broker falls silent, or if a timer fails."""

import socket
from contextlib import closing, suppress

import pytest

import jmsish
from tests.support.drivers.calls import SHORT_TIMEOUT, Threads, join_all
from tests.support.drivers.mute import MutableProxy
from tests.support.hurry import give_up_after
from tests.support.jms.api import tcp_only

pytestmark = tcp_only


@pytest.fixture
def proxy(api):
    with closing(MutableProxy(api.listener.port)) as proxy:
        yield proxy


@pytest.fixture
def silent_url():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        yield f"amqp://127.0.0.1:{silent.getsockname()[1]}"


def driver_of(connection):
    return getattr(connection, "raw", connection)._driver


async def test_connect_to_silent_peer_times_out(api, silent_url):
    threads = Threads()
    with pytest.raises(jmsish.ConnectionLostError, match="did not answer within 0.2 s"):
        await api.connect(silent_url, connect_timeout=SHORT_TIMEOUT)
    join_all(threads.new_library_threads())


async def test_failover_skips_silent_peer(api, silent_url):
    connection = await api.connect(f"failover:({silent_url},{api.url})", connect_timeout=SHORT_TIMEOUT)
    assert not connection.is_closed


@pytest.mark.parametrize("part", ["consumer", "producer", "session", "connection"])
async def test_unanswered_close_times_out(api, proxy, part):
    threads = Threads()
    connection = await api.connect(proxy.url, close_timeout=SHORT_TIMEOUT)
    session = await connection.create_session()
    parts = {
        "consumer": await session.create_consumer("q"),
        "producer": await session.create_producer("q"),
        "session": session,
        "connection": connection,
    }
    proxy.mute()
    with pytest.raises(jmsish.OperationTimeoutError):
        await parts[part].close()
    with suppress(jmsish.JMSError):
        await connection.close()
    join_all(threads.new_library_threads())


async def test_close_that_times_out_completes_the_sends_of_every_session(api, proxy):
    connection = await api.connect(proxy.url, close_timeout=SHORT_TIMEOUT)
    producers = [await (await connection.create_session()).create_producer("q") for _ in range(2)]
    errors = []
    proxy.mute()
    for producer in producers:
        await producer.send("m1", on_completion=lambda _, error: errors.append(error))
    with pytest.raises(jmsish.OperationTimeoutError):
        await connection.close()
    assert [error.outcome_unknown for error in errors] == [True, True]


async def test_idle_timeout_fails_waiting_call(api, proxy):
    connection = await api.connect(proxy.url)
    consumer = await (await connection.create_session()).create_consumer("q")
    proxy.mute()
    driver_of(connection).call(give_up_after, getattr(connection, "raw", connection), SHORT_TIMEOUT)
    with pytest.raises(jmsish.ConnectionLostError):
        await consumer.receive()


async def test_error_in_a_timer_ends_the_connection(api, monkeypatch):
    """Otherwise it would go on without heartbeats, and never notice a silent broker."""

    def fail(now):
        raise RuntimeError("an error inside the client")

    log = api.log()
    connection = await api.connect()
    connection.exception_listener = lambda error: log.add(str(error))
    monkeypatch.setattr(driver_of(connection).core, "tick", fail)
    await log.wait_for_count(1)
    assert "internal client error" in log.items[0]
    assert connection.is_closed
