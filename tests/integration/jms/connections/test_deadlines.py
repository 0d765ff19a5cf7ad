"""A timeout bounds the whole call. The tests compare the deadlines of a call's waits, not its duration."""

import asyncio
import threading
from time import monotonic

import pytest

import jmsish
from jmsish import aio
from jmsish.errors import OperationTimeoutError, TransactionRolledBackError
from tests.support.drivers.mute import MutableProxy
from tests.support.jms.api import API_VARIANTS
from tests.support.jms.blocking import Blocking

TIMEOUT = 0.1

over_tcp = pytest.mark.parametrize("api", [name for name in API_VARIANTS if name.endswith("tcp")], indirect=True)


def raw(wrapped):
    return wrapped.raw if isinstance(wrapped, Blocking) else wrapped


class Waits:
    """Records when each wait that a connection's driver is asked for would give up."""

    def __init__(self, connection):
        self.first = None
        self.ends = []
        driver = raw(connection)._driver
        wait = driver.wait

        def recording(future, deadline):
            self.add(deadline)
            return wait(future, deadline)

        driver.wait = recording

    def add(self, deadline):
        self.first = self.first or monotonic()
        self.ends.append(deadline)

    @property
    def allowed(self):
        """The seconds from the first wait until the last deadline."""
        return max(self.ends) - self.first


def shorten(connection, name):
    """Set a short timeout only now, so that a slow machine can still complete the test's preparation."""
    object.__setattr__(raw(connection)._core.options, name, TIMEOUT)


@pytest.fixture
def network(api):
    api.relays.append(MutableProxy(api.listener.port))
    return api.relays[-1]


async def busy_session(connection, queue):
    session = await connection.create_session(transacted=True)
    await session.create_consumer(queue)
    return session, await session.create_producer(queue)


@over_tcp
async def test_connection_close_on_a_silent_network_has_one_deadline(api, network):
    connection = await api.connect(network.url)
    for number in range(4):
        await busy_session(connection, f"q{number}")
    network.mute()
    shorten(connection, "close_timeout")
    waits = Waits(connection)

    with pytest.raises(OperationTimeoutError):
        await connection.close()

    assert waits.allowed <= TIMEOUT
    assert connection.is_closed


@over_tcp
async def test_session_close_does_not_wait_request_timeout_for_its_rollback(api, network):
    connection = await api.connect(network.url, request_timeout=None)
    session = await connection.create_session(transacted=True)
    network.mute()
    shorten(connection, "close_timeout")
    waits = Waits(connection)

    with pytest.raises(OperationTimeoutError):
        await session.close()

    assert waits.allowed <= TIMEOUT
    with pytest.raises(OperationTimeoutError):
        await connection.close()


@pytest.mark.parametrize("call", ["commit", "rollback"])
@over_tcp
async def test_ending_a_transaction_on_a_silent_network_has_one_deadline(api, network, call):
    connection = await api.connect(network.url, force_sync_send=True)
    await (await (await connection.create_session()).create_producer("q")).send("first")
    session = await connection.create_session(transacted=True)
    producer = await session.create_producer("out")
    await (await session.create_consumer("q")).receive()
    network.mute()
    await producer.send("unconfirmed", on_completion=lambda message, error: None)
    shorten(connection, "request_timeout")
    waits = Waits(connection)

    with pytest.raises((OperationTimeoutError, TransactionRolledBackError)):
        await getattr(session, call)()

    assert waits.allowed <= TIMEOUT
    shorten(connection, "close_timeout")
    with pytest.raises(OperationTimeoutError):
        await connection.close()


@over_tcp
async def test_context_close_shares_one_deadline_between_session_and_connection(api, network):
    connection = await api.connect(network.url)
    context_class = jmsish.JMSContext if isinstance(connection, Blocking) else aio.JMSContext
    context = context_class(raw(connection), jmsish.AcknowledgeMode.AUTO)
    await resolve(context.create_consumer("q"))
    network.mute()
    shorten(connection, "close_timeout")
    waits = Waits(connection)

    with pytest.raises(OperationTimeoutError):
        await resolve(context.close())

    assert waits.allowed <= TIMEOUT
    assert connection.is_closed


@over_tcp
async def test_close_ends_a_send_that_is_blocked_on_a_full_socket(api, network):
    connection = await api.connect(network.url)
    producer = await (await connection.create_session()).create_producer("q")
    driver = raw(connection)._driver
    network.stall()

    async def flood():
        with pytest.raises(jmsish.JMSError):
            while True:
                await producer.send(bytes(1 << 20), delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)

    sending = await api.spawn(flood())
    await api.eventually(
        lambda: getattr(driver, "is_blocked", None) or getattr(driver, "_sending", 0), lambda: "a write"
    )
    shorten(connection, "close_timeout")

    with pytest.raises(OperationTimeoutError):
        await connection.close()

    await sending


async def resolve(result):
    return await result if asyncio.iscoroutine(result) else result


async def test_stuck_listeners_share_one_close_timeout(api, monkeypatch):
    connection = await api.connect()
    threaded = isinstance(connection, Blocking)
    release = threading.Event() if threaded else asyncio.Event()
    entered, allowed = [], []

    def listener(message):
        entered.append(message)
        return release.wait()

    producer = await (await connection.create_session()).create_producer()
    for number in range(4):
        session = await connection.create_session()
        raw(await session.create_consumer(f"q{number}")).listener = listener
        await producer.send("x", destination=f"q{number}")
    await api.eventually(lambda: len(entered) == 4, lambda: "four running listeners")
    for owner, name in ((type(raw(session)._listeners), "wait_until_idle"), (type(raw(session)._exclusive), "wait")):

        def recording(self, timeout=None, original=getattr(owner, name), **options):  # noqa: B008
            if timeout is not None:
                allowed.append(timeout)
            return original(self, timeout, **options)

        monkeypatch.setattr(owner, name, recording)
    shorten(connection, "close_timeout")

    try:
        await connection.close()
    except OperationTimeoutError:
        pass  # a busy machine missed the time that was left for the broker
    finally:
        release.set()

    assert sum(allowed) <= TIMEOUT
    assert connection.is_closed


async def test_close_gives_up_on_a_stuck_completion_callback(api):
    connection = await api.connect()
    release = threading.Event() if isinstance(connection, Blocking) else asyncio.Event()
    entered = []

    def on_completion(message, error):
        entered.append(message)
        return release.wait()

    session = raw(await connection.create_session())
    await resolve((await resolve(session.create_producer("q"))).send("x", on_completion=on_completion))
    await api.eventually(lambda: bool(entered), lambda: "the callback")
    shorten(connection, "close_timeout")

    try:
        await connection.close()
    except OperationTimeoutError:
        pass  # a busy machine missed the time that was left for the broker
    finally:
        release.set()

    assert connection.is_closed


@pytest.mark.parametrize(
    ("timeout", "error"), [("soon", TypeError), (True, TypeError), (-1, ValueError), (float("nan"), ValueError)]
)
async def test_receive_validates_its_timeout_while_a_message_is_prefetched(api, timeout, error):
    session = await (await api.connect()).create_session()
    consumer = await session.create_consumer("q")
    await (await session.create_producer("q")).send("kept")
    await api.barrier()

    with pytest.raises(error, match="timeout"):
        await consumer.receive(timeout)

    assert (await consumer.receive()).body == "kept"


@pytest.mark.parametrize("api", ["aio-tcp"], indirect=True)
@pytest.mark.parametrize("subject", ["connect", "connection", "session", "consumer"])
@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_timeout_of_a_blocks_close_does_not_replace_a_cancellation(api, network, caplog, subject, is_cancelled):
    """A reconnect loop would catch the timeout, and go on."""
    connection = await api.connect(network.url)
    session = await connection.create_session()
    consumer = await session.create_consumer("orders")
    blocks = {"connect": aio.connect(network.url), "connection": connection, "session": session, "consumer": consumer}

    async def work():
        async with blocks[subject] as opened:
            network.mute()
            shorten(opened if subject == "connect" else connection, "close_timeout")
            if is_cancelled:
                asyncio.current_task().cancel()
                await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError if is_cancelled else OperationTimeoutError):
        await asyncio.create_task(work())
    assert ("the close after a cancellation failed" in caplog.text) == is_cancelled
    network.cut()
