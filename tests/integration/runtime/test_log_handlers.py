"""Log handlers are application code: they run without the library's locks, and may send messages themselves."""

import contextlib
import contextvars
import logging
import queue
import threading

import pytest

import jmsish
from jmsish.drivers import deferred_logs
from tests.support.relay import Relay

WAIT = 30
log = logging.getLogger("jmsish.client")


@contextlib.contextmanager
def handling(emit, name="jmsish"):
    handler = logging.Handler()
    handler.emit = emit
    logging.getLogger(name).addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger(name).removeHandler(handler)


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
def test_a_handler_that_publishes_survives_a_lost_connection(broker, connection, form):
    consumer = connection.create_session().create_consumer("logs")
    with (
        contextlib.closing(Relay(("127.0.0.1", broker.listen().port))) as relay,
        jmsish.JMSTemplate(form.format(relay.url)) as template,
    ):
        template.send("logs", "before")
        with handling(lambda record: template.send("logs", record.name)):
            relay.cut()

            assert consumer.receive(WAIT).body == "before"
            assert consumer.receive(WAIT).body.startswith("jmsish.")


def test_a_handler_can_use_the_connection_that_logged(connection):
    session = connection.create_session()
    producer = session.create_producer("logs")
    consumer = connection.create_session().create_consumer("logs")
    transacted = connection.create_session(transacted=True)
    transacted.create_producer("q").send("uncommitted")

    with handling(lambda record: producer.send(record.getMessage())):
        transacted.close()

        assert "1 uncommitted send" in consumer.receive(WAIT).body


def test_a_handler_can_use_the_broker_that_logged(broker):
    names = queue.SimpleQueue()

    with handling(lambda record: names.put(broker.declare_queue("from-handler").name)):
        broker._driver.call(lambda: logging.getLogger("jmsish.broker").warning("under the lock"))

        assert names.get(timeout=WAIT) == "from-handler"


def test_a_deferred_record_keeps_its_thread_context_and_arguments(connection):
    request, seen, state = contextvars.ContextVar("request"), queue.SimpleQueue(), ["then"]
    request.set("r1")

    def log_and_change():
        log.warning("state %s", state)
        state[0] = "later"

    with handling(lambda record: seen.put((record.getMessage(), record.thread, request.get()))):
        connection._driver.call(log_and_change)

        assert seen.get(timeout=WAIT) == ("state ['then']", threading.get_ident(), "r1")


def test_a_blocked_handler_stalls_nothing_and_the_backlog_is_bounded(connection, monkeypatch):
    monkeypatch.setattr(deferred_logs, "MAX_DEFERRED", 3)
    release, seen = threading.Event(), queue.SimpleQueue()

    def emit(record):
        release.wait(WAIT)
        seen.put(record.getMessage())

    with handling(emit):
        for number in range(5):
            connection._driver.call(log.warning, "record %d", number)
        connection.create_session().create_producer("q").send("still works")
        release.set()

        texts = [seen.get(timeout=WAIT) for _ in range(4)]
    assert texts == ["record 0", "record 1", "record 2", "dropped 2 log records: a handler was too slow"]


def test_the_suite_notices_a_record_under_either_lock(broker, connection, records_under_lock):
    unlisted = logging.getLogger("jmsish.unlisted")

    connection._driver.call(unlisted.warning, "client")
    broker._driver.call(lambda: unlisted.warning("broker"))

    assert [text.rpartition(" ")[2] for text in records_under_lock] == ["client", "broker"]
    records_under_lock.clear()


def test_an_engine_bug_is_logged_with_its_traceback(connection, monkeypatch):
    records = queue.SimpleQueue()
    monkeypatch.setattr(connection._core.engine, "_read_frames", lambda data, position: 1 / 0)
    # As in a broker's engine. A client's passes the exception on, since it may be a signal handler's.
    connection._core.engine.raises_unexpected_errors = False

    with handling(records.put, "jmsish.client"):
        with pytest.raises(jmsish.ConnectionLostError, match="ZeroDivisionError"):
            connection.create_session()

        assert records.get(timeout=WAIT).exc_info[0] is ZeroDivisionError


@pytest.mark.parametrize("function", ["receive", "_read_frames"])
def test_a_client_bug_is_the_cause_of_the_lost_connection(connection, monkeypatch, function):
    owner = connection._core if function == "receive" else connection._core.engine
    monkeypatch.setattr(owner, function, lambda *_: 1 / 0)

    with pytest.raises((ZeroDivisionError, jmsish.ConnectionLostError)):
        connection.create_session()

    with pytest.raises(jmsish.ConnectionLostError) as caught:
        connection.create_session()
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
