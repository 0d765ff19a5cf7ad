"""Programs that end without close(), or call it from a signal handler."""

import asyncio
import gc
from importlib.util import find_spec

import pytest

import jmsish
import jmsish.aio
from tests.support.programs import run_program

IMPORTS = """
    import asyncio, gc, logging, sys, threading, time, jmsish
    from jmsish import AcknowledgeMode, DeliveryMode, Queue
    logging.basicConfig()
"""

# Fifteen messages leave DUPS_OK with half a batch unacknowledged.
ASYNC_WORKER = """
    async def work():
        connection = await jmsish.aio.connect(sys.argv[1])
        for mode in ("TRANSACTED", "CLIENT", "DUPS_OK", "AUTO"):
            session = await connection.create_session(acknowledge_mode=AcknowledgeMode[mode])
            consumer = await session.create_consumer(Queue(f"in.{mode}"))
            producer = await session.create_producer(Queue(f"out.{mode}"))
            for _ in range(15):
                message = await consumer.receive(20)
                await producer.send(message.body, delivery_mode=DeliveryMode.NON_PERSISTENT)
        return connection
"""
SYNC_WORKER = ASYNC_WORKER.replace("async ", "").replace("await ", "").replace(".aio", "")

ENDINGS = {
    "threads": (SYNC_WORKER, "kept = work()"),
    "threads-collected": (SYNC_WORKER, "work(); gc.collect()"),
    "gevent": ("import gevent.monkey; gevent.monkey.patch_all()", SYNC_WORKER, "kept = work()"),
    "eventlet": ("import eventlet; eventlet.monkey_patch()", SYNC_WORKER, "kept = work()"),
    "asyncio": (ASYNC_WORKER, "kept = asyncio.run(work())"),
    "asyncio-collected": (ASYNC_WORKER, "async def main(): await work(); gc.collect()", "asyncio.run(main())"),
    "uvloop": (ASYNC_WORKER, "import uvloop; kept = uvloop.run(work())"),
    "stopped-loop": (ASYNC_WORKER, "kept = asyncio.new_event_loop().run_until_complete(work())"),
    "loop-in-thread": (
        ASYNC_WORKER,
        "loop = asyncio.new_event_loop(); threading.Thread(target=loop.run_forever, daemon=True).start()",
        "kept = asyncio.run_coroutine_threadsafe(work(), loop).result()",
    ),
}


def fill(broker, name, count):
    with jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer(jmsish.Queue(name))
        for number in range(count):
            producer.send(str(number))


@pytest.mark.parametrize("ending", ENDINGS)
def test_exit_flushes_but_does_not_commit(broker, ending):
    if ending in ("gevent", "eventlet", "uvloop") and find_spec(ending) is None:
        pytest.skip(f"{ending} is not installed")
    expected = {"AUTO": (5, 15), "DUPS_OK": (5, 15), "CLIENT": (20, 15), "TRANSACTED": (20, 0)}
    for mode in expected:
        fill(broker, f"in.{mode}", 20)
    log = run_program(IMPORTS, *ENDINGS[ending], args=[broker.listen().url]).stderr
    depths = {mode: (broker.queue(f"in.{mode}").depth, broker.queue(f"out.{mode}").depth) for mode in expected}
    assert depths == expected
    assert "Traceback" not in log and "could not be flushed" not in log


def test_exit_lets_a_running_listener_finish(broker):
    fill(broker, "work", 1)
    program = """
        called = threading.Event()
        consumer = jmsish.connect(sys.argv[1]).create_session().create_consumer(Queue("work"))
        consumer.listener = lambda _: (called.set(), time.sleep(0.05))
        called.wait()
    """
    assert run_program(IMPORTS, program, args=[broker.listen().url]).stderr == ""
    assert broker.queue("work").depth == 0


@pytest.mark.parametrize("api", ["sync", "aio"])
def test_exit_warns_when_the_broker_is_silent(api):
    program = """
        from tests.support.drivers.mute import MutableProxy
        jmsish.drivers.client.shutdown.CLOSE_TIMEOUT = 0.5
        broker = jmsish.EmbeddedBroker(); broker.start()
        proxy = MutableProxy(broker.listen().port)
        async def work():
            session = await (await jmsish.aio.connect(proxy.url)).create_session()
            producer = await session.create_producer(Queue("work"))
            await producer.send("confirmed")
            proxy.mute()
            await producer.send("unconfirmed", delivery_mode=DeliveryMode.NON_PERSISTENT)
            return producer
        kept = asyncio.run(work())
    """
    for word in ("async ", "await ", ".aio", "asyncio.run") if api == "sync" else ():
        program = program.replace(word, "")
    log = run_program(IMPORTS, program).stderr
    assert log.count("could not be flushed") == 1 and "Traceback" not in log
    assert "up to 1 unconfirmed" in log


@pytest.mark.parametrize("method", ["create_session", "start", "stop"])
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_connection_from_an_ended_loop_names_the_loop(method):
    async def connect(url):
        return await jmsish.aio.connect(url)

    with jmsish.EmbeddedBroker() as broker:
        connection = asyncio.run(connect(broker.url))
        with pytest.raises(jmsish.IllegalStateError, match="event loop that opened it has ended"):
            asyncio.run(getattr(connection, method)())
        asyncio.run(connection.close())
    del connection
    gc.collect()


def test_exit_with_an_embedded_broker_is_quiet():
    program = """
        broker = jmsish.EmbeddedBroker(); broker.start()
        kept = [jmsish.connect(url).create_session() for url in (broker.url, broker.listen().url)]
    """
    assert run_program(IMPORTS, program).stderr == ""


def test_broker_can_be_stopped_by_a_finalizer_at_exit(tmp_path):
    program = f"""
        class Service:
            def __init__(self):
                self.broker = jmsish.EmbeddedBroker(store={str(tmp_path)!r})
                self.broker.start()
                with jmsish.JMSTemplate(self.broker.listen().url) as jms:
                    jms.send("orders", "a")

            def __del__(self):
                self.broker.stop()
                print("stopped")

        service = Service()
    """
    result = run_program(IMPORTS, program)
    assert (result.stdout, result.stderr) == ("stopped\n", "")
    with jmsish.EmbeddedBroker(store=tmp_path) as broker:
        assert broker.queue("orders").depth == 1


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_close_from_a_signal_handler_ends_receive(transport):
    program = """
        import itertools, signal
        from jmsish.client.connection import ClientConnection
        from jmsish.drivers.transports.pipe import PipeEnd
        from jmsish.drivers.transports.tcp import SocketTransport

        def signal_once_in(owner, name):
            original = getattr(owner, name)
            def interrupted(*args):
                if threading.current_thread() is threading.main_thread():
                    setattr(owner, name, original)
                    signal.raise_signal(signal.SIGTERM)
                return original(*args)
            setattr(owner, name, interrupted)

        with jmsish.EmbeddedBroker() as broker:
            url, transport = (broker.url, PipeEnd) if sys.argv[1] == "vm" else (broker.listen().url, SocketTransport)
            # While the main thread is the reader, and while it holds the connection lock.
            for place in ((transport, "recv"), (ClientConnection, "take_output")):
                for target in ("consumer", "session", "connection"):
                    with jmsish.connect(url, close_timeout=None) as connection:
                        session = connection.create_session(transacted=True)
                        consumer = session.create_consumer(Queue("work"))
                        signal.signal(signal.SIGTERM, lambda *_: globals()[target].close())
                        signal_once_in(*place)
                        assert consumer.receive() is None
    """
    assert run_program(IMPORTS, program, args=[transport]).stderr == ""
