"""If a thread of the broker dies, nobody is left waiting."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish.broker import StoreError
from jmsish.broker.persistence.journal import Journal
from jmsish.embedded.server.alarm import Alarm
from jmsish.embedded.server.listener import SocketReactor
from jmsish.embedded.store.sqlite import SqliteStore
from tests.integration.store.support import bodies, send, wait_until

DYING_BROKER = """
import sys
from jmsish.broker.persistence.journal import Journal
from jmsish.cli.main import main

def die(journal):
    raise MemoryError

Journal.retry_moves = die
sys.exit(main(["broker", "--port", "0", "--store", sys.argv[1]]))
"""


class Fatal(BaseException):
    pass


def die(*arguments):
    raise Fatal


def test_waiters_fail_when_the_store_thread_dies(tmp_path, monkeypatch):
    writing, release = threading.Event(), threading.Event()

    def block_and_die(store, changes):
        writing.set()
        release.wait(60)
        raise Fatal

    with jmsish.EmbeddedBroker(store=tmp_path) as broker, ThreadPoolExecutor() as pool:
        send(broker.url, "orders", "confirmed")
        with monkeypatch.context() as patch:
            patch.setattr(SqliteStore, "write", block_and_die)
            sending = pool.submit(send, broker.listen().url, "orders", "unconfirmed")
            assert writing.wait(60)
            declaring = pool.submit(broker.declare_queue, "new")
            wait_until(lambda: broker._driver._syncs)
            release.set()
            assert isinstance(sending.exception(60), jmsish.TransactionInDoubtError)
            assert isinstance(declaring.exception(60), StoreError)
        assert not broker.is_running
        broker.start()
        assert bodies(broker) == ["confirmed"]


def test_stop_returns_if_the_store_thread_dies_during_it(tmp_path, monkeypatch):
    with jmsish.EmbeddedBroker(store=tmp_path) as broker:
        send(broker.url, "orders", "confirmed")
        monkeypatch.setattr(Journal, "take_batch", die)
    assert "Fatal" in broker._driver.failure


@pytest.mark.parametrize("with_store", [False, True])
@pytest.mark.parametrize("thread", ["I/O", "timer"])
def test_receiver_fails_when_another_thread_dies(tmp_path, monkeypatch, thread, with_store, caplog):
    with jmsish.EmbeddedBroker(store=tmp_path if with_store else None) as broker:
        with jmsish.connect(broker.listen().url if thread == "I/O" else broker.url) as connection:
            connection.exception_listener = lambda error: None
            consumer = connection.create_session().create_consumer("orders")
            monkeypatch.setattr(*((SocketReactor, "_run_once") if thread == "I/O" else (Alarm, "_wait")), die)
            broker._driver.pump_later()
            with pytest.raises(jmsish.JMSError):
                consumer.receive(60)
        assert not broker.is_running
    assert "one of its threads failed with Fatal()" in caplog.text


def test_broker_command_exits_with_the_reason(tmp_path):
    result = subprocess.run([sys.executable, "-c", DYING_BROKER, tmp_path], capture_output=True, text=True, timeout=60)
    assert result.returncode == 1
    assert "MemoryError" in result.stderr.splitlines()[-1]


def test_change_is_not_confirmed_while_a_failed_broker_is_stopping(tmp_path, monkeypatch):
    stopping, release = threading.Event(), threading.Event()
    with jmsish.EmbeddedBroker(store=tmp_path) as broker:
        stop = broker._driver.tasks.stop
        monkeypatch.setattr(broker._driver.tasks, "stop", lambda: (stopping.set(), release.wait(60), stop()))
        monkeypatch.setattr(Journal, "take_batch", die)
        broker._driver._wakeups.put(None)
        assert stopping.wait(60)
        try:
            with pytest.raises(StoreError, match="Fatal"):
                broker.declare_queue("new")
        finally:
            release.set()
