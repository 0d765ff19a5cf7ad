"""The in-memory pipe and the vm:// registry."""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterator
from time import time

import pytest

from jmsish.drivers import vm_registry
from jmsish.drivers.transports.pipe import PipeEnd
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.errors import ConnectionLostError, IllegalStateError
from tests.support.drivers.server import TIMEOUT
from tests.support.drivers.toy import ToyBroker


def test_chunks_are_coalesced() -> None:
    end = PipeEnd("vm://x")
    for piece in (b"a", b"bc", b"def"):
        end.deliver(piece)
    assert end.recv(0) == b"abcdef"
    assert end.delivered == end.consumed == 6


def test_data_precedes_eof() -> None:
    end = PipeEnd("vm://x")
    end.deliver(b"last words")
    end.end()
    assert end.recv(0) == b"last words"
    assert end.recv(0) == b""


def test_data_comes_before_an_interrupt() -> None:
    end = PipeEnd("vm://x")
    end.interrupt()
    end.deliver(b"data")
    assert end.recv(0) == b"data"
    with pytest.raises(TimeoutError):
        end.recv(None)


def test_spurious_wakeup_is_harmless() -> None:
    end = PipeEnd("vm://x")
    end.interrupt()
    with pytest.raises(TimeoutError):
        end.recv(None)
    # The interrupt's signal is still set. The next wait must ignore it.
    got: list[bytes] = []
    reader = threading.Thread(target=lambda: got.append(end.recv(TIMEOUT)))
    reader.start()
    end.deliver(b"real")
    end.wake()
    end.wake()
    reader.join(TIMEOUT)
    assert got == [b"real"]


def test_wake_without_waiter_sets_no_signal() -> None:
    end = PipeEnd("vm://x")
    end.deliver(b"data")
    end.wake()
    assert end._signal.locked()


def test_reader_callback_sees_data_and_eof() -> None:
    driver = BrokerDriver(ToyBroker(time), name="toy", clock=time)
    end, calls = driver.connect("vm://toy"), []
    end.set_reader(lambda: calls.append(end.recv_nowait()))
    assert calls == [b"hello\n"]  # already buffered
    end.send(b"echo one\n")
    assert calls[1:] == [b"one\n"]
    driver.stop()
    assert calls[2:] == [b"bye\n"] and end.recv_nowait() == b""
    end.set_reader(None)
    end.set_reader(lambda: calls.append(b"late"))
    assert calls[-1] == b"late"


def test_callback_holds_no_lock() -> None:
    driver = BrokerDriver(ToyBroker(time), name="toy", clock=time)
    one, two = driver.connect("vm://toy"), driver.connect("vm://toy")
    one.recv_nowait()
    two.recv_nowait()
    one.send(b"name one\n")
    free: list[bool] = []
    one.set_reader(lambda: free.append(not driver._lock.locked()))
    two.send(b"say one good day\n")
    assert free == [True]
    driver.stop()


# vm://NAME


@pytest.fixture
def named() -> Iterator[BrokerDriver]:
    driver = BrokerDriver(ToyBroker(time), name="registry-test", clock=time)
    vm_registry.register(driver)
    yield driver
    vm_registry.unregister(driver)
    driver.stop()


def test_connect_by_name(named: BrokerDriver) -> None:
    end = vm_registry.connect_vm("registry-test", identity="alice")
    assert end.recv(0) == b"hello\n" and end.peer == "vm://registry-test"
    (connection,) = named._entries
    assert (connection.trusted, connection.identity, connection.peer) == (True, "alice", "vm://registry-test")


def test_unknown_name_error_lists_running_brokers(named: BrokerDriver) -> None:
    with pytest.raises(ConnectionLostError, match=r"vm://nobody: .*running here: .*'registry-test'"):
        vm_registry.connect_vm("nobody")
    vm_registry.unregister(named)
    with pytest.raises(ConnectionLostError, match="vm://registry-test: no broker of that name"):
        vm_registry.connect_vm("registry-test")


def test_duplicate_name_is_rejected(named: BrokerDriver) -> None:
    other = BrokerDriver(ToyBroker(time), name="registry-test", clock=time)
    with pytest.raises(IllegalStateError, match="'registry-test' is already running in this process"):
        vm_registry.register(other)
    vm_registry.register(named)  # registering the same driver again is allowed
    vm_registry.unregister(other)
    assert "registry-test" in vm_registry.running()
    other.stop()


def test_collected_broker_is_unregistered() -> None:
    driver = BrokerDriver(ToyBroker(time), name="dropped", clock=time)
    vm_registry.register(driver)
    del driver
    gc.collect()
    assert "dropped" not in vm_registry.running()
