"""A signal handler raises an ordinary exception, as Celery's soft time limit does, at any point of a call."""

import gc
import inspect
import itertools
import os
import socket
import sys
import threading
from contextlib import ExitStack, contextmanager, nullcontext, suppress

import pytest

import jmsish
from tests.support.app import wait_for

# `tox -e sweep` tries every function call.
STRIDE = int(os.environ.get("JMSISH_SIGNAL_STRIDE", "41"))


class SoftTimeLimit(Exception):
    pass


@pytest.fixture
def url(broker):
    return f"amqp://127.0.0.1:{broker.listen('127.0.0.1', 0).port}"


@contextmanager
def raising_at_call(number, error):
    """Raise on entry to one of the library's functions, where Python runs handlers. Yield a list of its name."""
    calls = itertools.count()
    places = []

    def trace(frame, event, _):
        # A generator is also entered to be finalized, where Python ignores exceptions.
        is_generator = frame.f_code.co_flags & inspect.CO_GENERATOR
        if frame.f_globals["__name__"].startswith("jmsish.") and not is_generator and next(calls) == number:
            places.append(f"{frame.f_globals['__name__']}.{frame.f_code.co_name}")
            raise error

    previous = sys.gettrace()
    gc.disable()
    sys.settrace(trace)
    try:
        yield places
    except error:
        pass
    else:
        assert not places, "the exception was swallowed"
    finally:
        sys.settrace(previous)
        gc.enable()


def bill_in_block(session, orders, invoices):
    with session.transaction():
        invoices.send(orders.receive(30).body)


def fail_in_block(session, orders, invoices):
    with suppress(KeyError), session.transaction():
        orders.receive(30)
        invoices.send("failed")
        raise KeyError


@contextmanager
def open_shop(url, mode):
    with jmsish.connect(url) as connection:
        session = connection.create_session(acknowledge_mode=mode)
        yield session, session.create_consumer("orders"), session.create_producer("invoices")


def bill(message, session, invoices):
    with suppress(jmsish.TransactionRolledBackError), session.transaction() if session.transacted else nullcontext():
        invoices.send(message.body)
        message.acknowledge()


def bill_the_rest(session, orders, invoices):
    while message := orders.receive_no_wait():
        bill(message, session, invoices)


def receive(session, orders, invoices):
    return orders.receive(30)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("error", [SoftTimeLimit, TimeoutError])
@pytest.mark.parametrize(
    ("program", "mode"),
    [(bill_in_block, "TRANSACTED"), (fail_in_block, "TRANSACTED"), (receive, "TRANSACTED"), (receive, "CLIENT")],
)
def test_every_order_is_billed_once_and_in_turn(broker, url, program, mode, error):
    mode = jmsish.AcknowledgeMode[mode]
    stride = -(-STRIDE // 8) if program is receive else STRIDE
    for number in itertools.count(0, stride):
        with jmsish.JMSTemplate(broker.url) as template:
            template.send("orders", "m1")
            template.send("orders", "m2")
        with suppress(jmsish.ConnectionLostError), open_shop(url, mode) as (session, orders, invoices):
            message = None
            with raising_at_call(number, error) as places:
                message = program(session, orders, invoices)
            if message is not None:
                bill(message, session, invoices)
            bill_the_rest(session, orders, invoices)
            assert broker.queue("orders").depth == 0, places
        wait_for(lambda: not broker.connections())
        with open_shop(broker.url, mode) as shop:
            bill_the_rest(*shop)
        assert [message.body for message in broker.queue("invoices").messages()] == ["m1", "m2"], places
        broker.queue("invoices").purge()
        if not places:
            break


@pytest.mark.parametrize(
    "mistake",
    [
        lambda session: session.create_producer("mistakes").send("x", properties={"bad": object()}),
        lambda session: session.create_producer("\ud800"),
        lambda session: session.unsubscribe(""),
        lambda session: session.unsubscribe(5),
        lambda session: session.commit(),
    ],
)
def test_mistake_leaves_the_connection_usable(broker, mistake):
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        with pytest.raises((jmsish.JMSError, TypeError, ValueError)):
            mistake(session)
        assert session.create_consumer("mistakes").receive_no_wait() is None


def test_client_id_of_a_wrong_type_leaves_the_connection_usable(broker):
    with jmsish.ConnectionFactory(broker.url).create_connection() as connection:
        with pytest.raises(TypeError):
            connection.client_id = 5
        assert not connection.create_session().is_closed


def test_timeout_error_of_a_handler_ends_a_connect(url, monkeypatch):
    def connect(*_):
        raise TimeoutError("the handler's")

    monkeypatch.setattr(socket.socket, "connect", connect)
    with pytest.raises(TimeoutError, match="^the handler's$"):
        jmsish.connect(url)


@pytest.mark.parametrize("closed", ["session", "consumer"])
def test_interrupted_close_ends_after_the_listener(broker, closed, monkeypatch):
    started, may_end = threading.Event(), threading.Event()

    def listen(message):
        started.set()
        may_end.wait(30)

    def interrupt(*_):
        raise SoftTimeLimit

    with jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        for body in ("m1", "m2"):
            session.create_producer(closed).send(body)
        consumer = session.create_consumer(closed)
        consumer.listener = listen
        assert started.wait(30)
        with monkeypatch.context() as patch, pytest.raises(SoftTimeLimit):
            patch.setattr("jmsish.sync.session_guard.acquire_lock", interrupt)
            patch.setattr("jmsish.sync.listeners.acquire_lock", interrupt)
            (session if closed == "session" else consumer).close()
        may_end.set()
        assert connection.create_session().create_consumer(closed).receive_body(str, 30) == "m2"


def roll_back(session, invoices):
    invoices.send("bad")
    session.rollback()


def fail_block(session, invoices):
    with suppress(SoftTimeLimit), session.transaction():
        invoices.send("bad")
        raise SoftTimeLimit


@pytest.fixture(params=["_recv", "_feed"], ids=["in the reader", "under the lock"])
def interrupt_a_receive(request, url, monkeypatch):
    """Return a function that runs a handler in the middle of a receive, on a connection of its own."""
    monkeypatch.setattr("jmsish.sync.session_guard.hand_over", lambda *_: None)  # a background rollback can be late

    def interrupt(handler):
        with jmsish.connect(url) as connection:
            orders = connection.create_session().create_consumer("orders")
            method = getattr(connection._driver, request.param)
            caller, pending = threading.current_thread(), [handler]

            def handle_and_call(*arguments):
                if threading.current_thread() is caller and pending:
                    pending.pop()()
                return method(*arguments)

            monkeypatch.setattr(connection._driver, request.param, handle_and_call)
            wait_for(lambda: orders.receive(0.05) or not pending)

    return interrupt


@pytest.fixture
def billing(url):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        yield session, session.create_producer("invoices")


def list_invoices(broker):
    return [message.body for message in broker.queue("invoices").messages()]


@pytest.mark.parametrize("discard", [roll_back, fail_block])
def test_handler_commits_after_a_rollback_on_another_connection(broker, billing, interrupt_a_receive, discard):
    session, invoices = billing

    def handler():
        discard(session, invoices)
        invoices.send("good")
        session.commit()

    interrupt_a_receive(handler)
    assert list_invoices(broker) == ["good"]


def test_handler_ends_a_block_on_another_connection(broker, billing, interrupt_a_receive):
    session, invoices = billing
    with ExitStack() as block:
        block.enter_context(session.transaction())
        invoices.send("good")
        interrupt_a_receive(block.close)
        assert list_invoices(broker) == ["good"]


def test_handler_begins_a_block_on_another_connection(broker, billing, interrupt_a_receive):
    session, invoices = billing
    with ExitStack() as block:
        interrupt_a_receive(lambda: block.enter_context(session.transaction()))
        invoices.send("good")
    assert list_invoices(broker) == ["good"]
