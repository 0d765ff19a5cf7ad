"""Ctrl-C ends each blocking call, even where a signal does not end the system call underneath, as on Windows."""

import signal
import socket
import sys
import threading
from contextlib import ExitStack, contextmanager

import pytest
from sqlalchemy import create_engine, event

import jmsish
from jmsish.cli.main import main
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.drivers import waiting
from jmsish.drivers.transports import polling
from tests.support.platforms import interrupt_when_blocked

TIMEOUT = 30
FOREVER = 365 * 86400  # more than threading.TIMEOUT_MAX on Windows


@pytest.fixture(autouse=True)
def _waits_as_on_windows(monkeypatch):
    monkeypatch.setattr(waiting, "SIGNALS_END_WAITS", False)
    monkeypatch.setattr(polling, "_has_native_poll", lambda: False)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


@contextmanager
def interrupted_in(function):
    interrupt_when_blocked(function)
    with pytest.raises(KeyboardInterrupt):
        yield


class Gate:
    """A function that blocks its callers until the end of a ``with`` block."""

    def __init__(self):
        self.reached, self._opened = threading.Event(), threading.Event()

    def block(self, _=None, *arguments, **keywords):
        self.reached.set()
        self._opened.wait()

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self._opened.set()


@pytest.fixture
def silent_url():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"amqp://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("timeout", [None, FOREVER])
def test_receive_while_another_thread_reads(broker, timeout):
    with jmsish.connect(broker.listen().url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer("q")
        other = threading.Thread(target=connection.create_session().create_consumer("other").receive)
        other.start()
        while connection._driver._reader != other.ident:
            other.join(0.001)
        with interrupted_in("_wait_for_reader"):
            consumer.receive(timeout)
        session.create_producer("q").send("a")
        assert consumer.receive(TIMEOUT).body == "a"
    other.join()


def test_request(broker):
    with jmsish.JMSTemplate(broker.url) as jms, interrupted_in("wait_interruptibly"):
        jms.request("q", "a", timeout=FOREVER)


def test_handler_that_closes_the_consumer_ends_a_receive(broker):
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_consumer("other").listener = lambda message: None
        consumer = connection.create_session().create_consumer("q")
        signal.signal(signal.SIGINT, lambda *_: consumer.close())
        interrupt_when_blocked("wait")
        assert consumer.receive() is None


def test_handler_closes_at_once_if_the_interrupted_wait_holds_no_lock(broker):
    def close(*_):
        session.close()
        sys.exit(session.is_closed)

    with jmsish.JMSTemplate(broker.url) as jms, jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        signal.signal(signal.SIGINT, close)
        interrupt_when_blocked("wait_interruptibly")
        with pytest.raises(SystemExit, match="True"):
            jms.request("q", "a", timeout=FOREVER)


def test_connect_during_the_name_lookup(monkeypatch, silent_url):
    resolve = socket.getaddrinfo
    with Gate() as gate:
        monkeypatch.setattr(socket, "getaddrinfo", lambda *given, **named: gate.block() or resolve(*given, **named))
        with interrupted_in("connect_tcp"):
            jmsish.connect(silent_url)


def test_connect_during_the_tls_handshake(silent_url):
    with interrupted_in("start_layer"):
        jmsish.connect(silent_url.replace("amqp", "amqps"), connect_timeout=FOREVER)


def test_command_that_waits_for_a_broker(silent_url):
    interrupt_when_blocked("wait")
    assert main(["send", f"{silent_url}?jms.connect_timeout={FOREVER}", "q", "-m", "a"]) == 130


def test_stopping_a_connection_whose_listener_is_running(broker):
    with jmsish.connect(broker.url) as connection, Gate() as gate:
        connection.create_session().create_consumer("q").listener = gate.block
        connection.create_session().create_producer("q").send("a")
        assert gate.reached.wait(TIMEOUT)
        with interrupted_in("wait_until_idle"):
            connection.stop()


def test_closing_a_session_whose_callback_is_running(broker):
    with jmsish.connect(broker.url, close_timeout=FOREVER) as connection, Gate() as gate:
        session = connection.create_session()
        session.create_producer("q").send("a", on_completion=gate.block)
        assert gate.reached.wait(TIMEOUT)
        with interrupted_in("finish_callbacks"):
            session.close()


def test_starting_a_worker(broker):
    with ExitStack() as cleanup, Gate() as gate:
        worker = jmsish.Worker(broker.url, username="a", password=lambda: gate.block() or "b")
        worker.listener("q")(lambda body: None)
        cleanup.callback(worker.stop)
        with interrupted_in("wait"):
            worker.start()


@pytest.mark.parametrize("timeout", [None, FOREVER])
def test_stopping_a_worker(broker, timeout):
    gate, worker = Gate(), jmsish.Worker(broker.url)
    worker.listener("q")(lambda body: gate.block())
    with jmsish.JMSTemplate(broker.url) as jms, worker, gate:
        jms.send("q", "a")
        assert gate.reached.wait(TIMEOUT)
        with interrupted_in("stop"):
            worker.stop(timeout)
        gate.__exit__()
        broker.queue("q").wait_for_depth(0, timeout=TIMEOUT)


def test_starting_and_stopping_a_relay(broker, tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    outbox = Outbox(engine)
    outbox.create_tables()
    relay = outbox.relay(broker.url, timeout=86400)
    with Gate() as gate:
        event.listen(engine, "before_cursor_execute", gate.block)
        with interrupted_in("wait_until_started"):
            relay.start()
        with interrupted_in("stop"):
            relay.stop()
    relay.stop()
    engine.dispose()


def test_waiting_for_a_queue_depth(broker):
    with interrupted_in("wait_for_depth"):
        broker.declare_queue("q").wait_for_depth(1, timeout=FOREVER)


def test_waiting_for_a_route():
    with jmsish.EmbeddedBroker(config={"router": {"id": "a", "mode": "interior"}}) as broker:
        with interrupted_in("_wait_until"):
            broker.router.wait_for_routers("b", timeout=FOREVER)


def test_waiting_for_a_frozen_exchange(broker):
    exchange = broker.declare_exchange("orders", "direct")

    def hold():
        with exchange.freeze(max_hold=300):
            gate.block()

    with Gate() as gate:
        holder = threading.Thread(target=hold)
        holder.start()
        assert gate.reached.wait(TIMEOUT)
        with interrupted_in("_wait"), exchange.freeze(timeout=None):
            pass
    holder.join()


def test_waiting_for_the_store(tmp_path, monkeypatch):
    with jmsish.EmbeddedBroker(store=tmp_path) as broker, Gate() as gate:
        broker.declare_queue("first")
        execute = broker._driver._execute
        monkeypatch.setattr(broker._driver, "_execute", lambda batch: gate.block() or execute(batch))
        with interrupted_in("_sync_then"):
            broker.declare_queue("second")
