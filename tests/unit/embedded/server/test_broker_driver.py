"""BrokerDriver: dispatch, slow readers, timers, error isolation and shutdown."""

from __future__ import annotations

import gc
import logging
import random
import sys
import threading
import weakref
from collections.abc import Callable
from itertools import count
from time import time
from types import FrameType

import pytest

from jmsish.drivers.transports.pipe import PipeEnd
from jmsish.embedded.server import alarm
from jmsish.embedded.server import driver as driver_module
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.errors import ConnectionLostError, IllegalStateError
from jmsish.testing import VirtualClock
from tests.support.drivers.calls import Threads, in_thread
from tests.support.drivers.server import TIMEOUT, LineReader
from tests.support.drivers.toy import OUTPUT_LIMIT, ToyBroker


def create_driver(clock=time) -> tuple[BrokerDriver, ToyBroker]:
    broker = ToyBroker(clock)
    return BrokerDriver(broker, name="toy", clock=clock), broker


def connect(driver: BrokerDriver, name: str = "") -> PipeEnd:
    end = driver.connect("vm://toy")
    assert end.recv(TIMEOUT) == b"hello\n"
    if name:
        end.send(b"name %s\n" % name.encode())
    return end


# The sending thread runs the broker.


def test_reply_is_ready_when_send_returns() -> None:
    driver, _ = create_driver()
    threads = Threads()
    end = connect(driver)
    end.send(b"echo one\necho ")
    end.send(b"two\n")
    assert end.recv_nowait() == b"one\ntwo\n"
    assert end.recv_nowait() is None
    assert not threads.new()
    driver.stop()


def test_lock_holder_processes_queued_input() -> None:
    driver, broker = create_driver()
    end = connect(driver)
    inside, leave = threading.Event(), threading.Event()
    holder = threading.Thread(target=driver.call, args=(lambda: (inside.set(), leave.wait(TIMEOUT)),))
    holder.start()
    assert inside.wait(TIMEOUT)
    end.send(b"echo meanwhile\n")
    assert end.recv_nowait() is None
    leave.set()
    holder.join(TIMEOUT)
    assert end.recv_nowait() == b"meanwhile\n"
    driver.stop()


def test_reader_is_woken_by_another_connection() -> None:
    driver, _ = create_driver()
    waiting, other = connect(driver, "waiting"), connect(driver)
    got: list[bytes] = []
    reader = threading.Thread(target=lambda: got.append(waiting.recv(TIMEOUT)))
    reader.start()
    other.send(b"say waiting good morning\n")
    reader.join(TIMEOUT)
    assert got == [b"good morning\n"]
    driver.stop()


@pytest.mark.parametrize("seed", range(3))
def test_concurrent_senders_keep_order(seed: int) -> None:
    driver, broker = create_driver()
    names = [f"t{number}" for number in range(8)]
    ends = {name: connect(driver, name) for name in names}
    rounds, failures = 150, []

    def worker(me: str) -> None:
        try:
            rng, lines, seen = random.Random(f"{seed}{me}"), LineReader(ends[me]), dict.fromkeys(names, -1)
            sent = received = 0
            while sent < rounds or received < rounds * len(names):
                if sent < rounds:
                    messages = b"".join(b"say %s %s %d\n" % (to.encode(), me.encode(), sent) for to in names)
                    cut = rng.randrange(len(messages))
                    ends[me].send(messages[:cut])
                    ends[me].send(messages[cut:])
                    sent += 1
                while received < rounds * len(names) and (sent == rounds or rng.random() < 0.8):
                    sender, _, number = lines.next().partition(b" ")
                    assert int(number) == seen[sender.decode()] + 1
                    seen[sender.decode()] += 1
                    received += 1
            assert set(seen.values()) == {rounds - 1}
        except BaseException as failure:
            failures.append((me, failure))
            raise

    threads = [threading.Thread(target=worker, args=(name,), daemon=True) for name in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert not failures and not any(thread.is_alive() for thread in threads)
    assert broker.lost == 0 and not driver._inbox
    driver.stop()


def test_stress_strict_ping_pong_loses_no_wake_up() -> None:
    """Each side blocks on the other's reply, so one lost wakeup would hang the test."""
    driver, _ = create_driver()
    left, right = connect(driver, "left"), connect(driver, "right")

    def ping_pong(end: PipeEnd, other: bytes, serves: bool) -> None:
        lines = LineReader(end)
        if serves:
            end.send(b"say %s 0\n" % other)
        while (number := int(lines.next())) < 3000:
            end.send(b"say %s %d\n" % (other, number + 1))
        end.send(b"say %s %d\n" % (other, number + 1))

    partner = threading.Thread(target=ping_pong, args=(right, b"left", False))
    partner.start()
    ping_pong(left, b"right", True)
    partner.join(TIMEOUT)
    assert not partner.is_alive()
    driver.stop()


def test_sender_hands_off_endless_work() -> None:
    """Reader callbacks that keep replying must not trap the sending thread."""
    driver, _ = create_driver()
    one, two = connect(driver, "one"), connect(driver, "two")
    threads: set[str] = set()
    done = threading.Event()

    def again(end: PipeEnd, to: bytes) -> None:
        threads.add(threading.current_thread().name)
        data = end.recv_nowait()
        if data and int(data) < 200:
            driver.enqueue(entries[to], b"say %s %d\n" % (to, int(data) + 1))
        elif data:
            done.set()

    entries = {connection.name.encode(): entry for connection, entry in driver._entries.items()}
    one.set_reader(lambda: again(one, b"two"))
    two.set_reader(lambda: again(two, b"one"))
    one.send(b"say two 0\n")
    assert done.wait(TIMEOUT)
    assert "jmsish-broker-toy-time" in threads  # the timer thread took over
    driver.stop()


# Calls from other threads.


def test_call_runs_step_after_result_or_error() -> None:
    driver, broker = create_driver()
    end = connect(driver, "end")
    assert driver.call(lambda: broker.messages.append(("end", b"by call")) or 7) == 7
    assert end.recv_nowait() == b"by call\n"
    with pytest.raises(KeyError, match="no such"):
        driver.call(lambda: (broker.messages.append(("end", b"all the same")), {}["no such"]))
    assert end.recv_nowait() == b"all the same\n"
    driver.stop()


# Slow readers.


def test_slow_reader_uses_bounded_memory() -> None:
    driver, broker = create_driver()
    end, other = connect(driver), connect(driver)
    lines, count = LineReader(end), 5000
    end.send(b"flood %d 1000\n" % count)
    assert ToyBroker().high_water <= end.delivered - end.consumed <= ToyBroker().high_water + 2 * OUTPUT_LIMIT
    assert broker.connections[0].largest_output <= 2 * OUTPUT_LIMIT
    other.send(b"echo untroubled\n")
    assert other.recv_nowait() == b"untroubled\n"
    for number in range(count):
        assert int(lines.next()[:8]) == number
    assert end.recv_nowait() is None
    driver.stop()


def test_slow_reader_thread_is_resumed() -> None:
    driver, _ = create_driver()
    end, count = connect(driver), 20_000
    got: list[int] = []

    def read() -> None:
        lines = LineReader(end)
        got.extend(int(lines.next()[:8]) for _ in range(count))

    reader = threading.Thread(target=read)
    reader.start()
    end.send(b"flood %d 1000\n" % count)
    reader.join(60)
    assert got == list(range(count))
    driver.stop()


def test_final_output_reaches_slow_reader() -> None:
    driver, _ = create_driver()
    end, lines = connect(driver), None
    end.send(b"flood 3000 1000\n")
    end.send(b"bye\n")
    lines = LineReader(end)
    received = []
    with pytest.raises(EOFError):
        while True:
            received.append(lines.next())
    assert received[-1] == b"bye"
    driver.stop()


# Time.


def test_virtual_clock_runs_timers_in_calling_thread() -> None:
    clock = VirtualClock()
    driver, _ = create_driver(clock)
    threads = Threads()
    end = connect(driver, "end")
    end.send(b"at 30 late\nat 10 early\n")
    clock.advance(9)
    assert end.recv_nowait() is None
    clock.advance(1)
    assert end.recv_nowait() == b"early\n"
    clock.advance(100)
    assert end.recv_nowait() == b"late\n"
    assert not threads.new()
    driver.stop()
    assert not clock._listeners


def test_clock_advance_stops_at_each_deadline() -> None:
    clock = VirtualClock()
    driver, broker = create_driver(clock)
    connect(driver, "end").send(b"at 10 ten\nat 20 twenty\n")
    begin, times = clock(), []
    tick = broker.tick
    broker.tick = lambda now: times.append(round(now - begin)) or tick(now)
    clock.advance(25)
    assert list(dict.fromkeys(times)) == [10, 20, 25]
    driver.stop()


def test_real_clock_fires_timers_automatically() -> None:
    threads = Threads()
    driver, _ = create_driver()
    end = connect(driver, "end")
    end.send(b"at 0.02 by itself\n")
    assert end.recv(TIMEOUT) == b"by itself\n"
    driver.stop()
    assert not threads.new()


def test_connection_timers_ignore_virtual_clock() -> None:
    driver, _ = create_driver(VirtualClock())
    end = connect(driver)
    end.send(b"beat 0.01\n")
    lines = LineReader(end)
    assert [lines.next(), lines.next(), lines.next()] == [b"beat"] * 3
    driver.stop()


# Errors and shutdown.


def test_close_sends_eof_to_broker() -> None:
    driver, broker = create_driver()
    end = connect(driver)
    end.close()
    assert broker.connections[0].eof and end.closed
    assert end.recv(0) == b"" and end.recv_nowait() == b""
    assert not driver._entries
    end.close()
    driver.stop()


def test_broker_close_follows_final_output() -> None:
    driver, broker = create_driver()
    end = connect(driver)
    end.send(b"nonsense\n")
    with pytest.raises(ConnectionLostError, match="vm://toy was ended by the broker"):
        end.send(b"echo more\n")
    assert end.recv(TIMEOUT) == b"wrong\nbye\n"
    assert end.recv(TIMEOUT) == b"" and end.recv_nowait() == b""
    assert not broker.connections[0].eof
    driver.stop()


def test_error_closes_only_its_connection(caplog: pytest.LogCaptureFixture) -> None:
    driver, broker = create_driver()
    bad, good = connect(driver), connect(driver)
    with caplog.at_level(logging.ERROR, "jmsish.broker"):
        bad.send(b"fault\n")
    assert "an error inside the toy" in caplog.text
    assert bad.recv(TIMEOUT) == b"" and broker.connections[0].eof
    good.send(b"echo well\n")
    assert good.recv_nowait() == b"well\n"
    driver.stop()


def test_step_error_closes_triggering_connection(caplog: pytest.LogCaptureFixture) -> None:
    driver, _ = create_driver()
    bad, good = connect(driver), connect(driver)
    with caplog.at_level(logging.ERROR, "jmsish.broker"):
        bad.send(b"stepfault\n")
    assert "an error in the step of the toy" in caplog.text
    assert bad.recv(TIMEOUT) == b""
    good.send(b"echo well\n")
    assert good.recv_nowait() == b"well\n"
    driver.stop()


@pytest.mark.parametrize("method", ["receive", "receive_eof", "take_output", "tick"])
def test_error_in_any_connection_method_is_isolated(
    method: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    driver, broker = create_driver()
    bad, good = connect(driver), connect(driver)

    def fail(*_: object) -> None:
        raise RuntimeError(f"an error in {method}")

    monkeypatch.setattr(broker.connections[0], method, fail)
    with caplog.at_level(logging.ERROR, "jmsish.broker"):
        bad.send(b"echo something\n")
        bad.close()
    assert f"an error in {method}" in caplog.text and bad.recv(0) == b""
    assert len(driver._entries) == 1
    good.send(b"echo well\n")
    assert good.recv_nowait() == b"well\n"
    driver.stop()


def test_timer_error_closes_no_connection(caplog: pytest.LogCaptureFixture) -> None:
    driver, broker = create_driver()
    end, tick = connect(driver), broker.tick
    broker.tick = lambda now: {}["tick"]
    with caplog.at_level(logging.ERROR, "jmsish.broker"):
        end.send(b"echo well\n")
    assert "KeyError: 'tick'" in caplog.text and end.recv_nowait() == b"well\n"
    broker.tick = tick
    driver.stop()


def test_keyboard_interrupt_leaves_broker_usable(caplog: pytest.LogCaptureFixture) -> None:
    """With vm://, the application thread may be running broker code when Ctrl-C arrives."""
    driver, broker = create_driver()
    mine, other = connect(driver), connect(driver, "other")
    entry = driver._entries[broker.connections[1]]
    driver.enqueue(entry, b"echo before\n")
    with caplog.at_level(logging.CRITICAL, "jmsish.broker"), pytest.raises(KeyboardInterrupt):
        mine.send(b"interrupt\n")
    assert mine.recv(TIMEOUT) == b"" and broker.connections[0].eof
    assert not driver._lock.locked()
    third = connect(driver, "third")
    third.send(b"echo well\n")
    assert third.recv(TIMEOUT) == b"well\n"
    assert other.recv(TIMEOUT) in (b"before\n", b"")
    driver.stop()


def interrupting(count: int) -> Callable[..., None]:
    """Return a profiler that raises KeyboardInterrupt at the nth signal check in the driver or its alarm."""
    left = [count]

    def profile(frame: FrameType, event: str, argument: object) -> None:
        if event == "c_return" and argument.__name__ == "__enter__":
            return  # Python does not check for signals between `__enter__` and its block.
        if event in ("call", "c_return") and frame.f_code.co_filename in (driver_module.__file__, alarm.__file__):
            left[0] -= 1
            if not left[0]:
                sys.setprofile(None)
                raise KeyboardInterrupt

    return profile


def test_interrupt_at_any_point_releases_locks(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.CRITICAL, "jmsish.broker")
    for number in count(1):
        threads = Threads()
        driver, _ = create_driver()
        mine, other = connect(driver, "mine"), connect(driver, "other")
        reading = in_thread(lambda: other.recv(TIMEOUT))  # noqa: B023
        interrupted = False
        gc.disable()  # an interrupt inside an unrelated finalizer would be swallowed
        sys.setprofile(interrupting(number))
        try:
            mine.send(b"say other one\nat 1000 never\n")
        except KeyboardInterrupt:
            interrupted = True
        finally:
            sys.setprofile(None)
            gc.enable()
        assert driver._lock.acquire(timeout=TIMEOUT), number
        driver._lock.release()
        third = connect(driver, "third")
        third.send(b"say other two\necho well\n")
        assert third.recv(TIMEOUT) == b"well\n"
        assert reading.result(TIMEOUT) is not None
        driver.stop()
        assert not [each for each in threads.new() if each.name.startswith("jmsish")], number
        if not interrupted:
            break
    assert number > 10


def test_call_from_inside_the_broker_is_refused() -> None:
    driver, _ = create_driver()
    with pytest.raises(IllegalStateError, match="would deadlock"):
        driver.call(lambda: driver.call(list))
    assert driver.call(driver.is_reentered)
    assert not driver.call(lambda: in_thread(driver.is_reentered).result(TIMEOUT))
    assert not driver.is_reentered()
    driver.stop()


def test_interrupted_call_leaves_its_thread_outside_the_broker() -> None:
    driver, _ = create_driver()
    driver._alarm.delegate(lambda: None)  # a round in the timer thread would overwrite the owner
    for number in count(1):
        gc.disable()  # an interrupt inside an unrelated finalizer would be swallowed
        sys.setprofile(interrupting(number))
        try:
            driver.call(list)
            break
        except KeyboardInterrupt:
            assert not driver.is_reentered(), number
        finally:
            sys.setprofile(None)
            gc.enable()
    assert number > 10
    driver.stop()


def test_reader_callback_error_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    driver, _ = create_driver()
    end = connect(driver)
    end.set_reader(lambda: {}["reader"])
    with caplog.at_level(logging.ERROR, "jmsish.drivers"):
        end.send(b"echo here\n")
    assert "KeyError" in caplog.text
    assert end.recv_nowait() == b"here\n"
    driver.stop()


def test_stop_closes_connections_and_wakes_readers() -> None:
    driver, _ = create_driver()
    ends = [connect(driver) for _ in range(3)]
    received: list[list[bytes]] = []

    def read(end: PipeEnd) -> None:
        received.append([end.recv(TIMEOUT), end.recv(TIMEOUT)])

    readers = [threading.Thread(target=read, args=(end,)) for end in ends]
    for reader in readers:
        reader.start()
    driver.stop()
    for reader in readers:
        reader.join(TIMEOUT)
    assert received == [[b"bye\n", b""]] * 3
    driver.stop()
    with pytest.raises(ConnectionLostError, match="'toy' is stopped"):
        driver.connect("vm://toy")
    with pytest.raises(ConnectionLostError):
        ends[0].send(b"echo\n")


def test_collected_driver_stops_its_thread() -> None:
    driver, _ = create_driver()
    end = connect(driver, "end")
    end.send(b"beat 1000\nat 0.01 by itself\n")
    assert end.recv(TIMEOUT) == b"by itself\n"
    alarm, gone = driver._alarm, weakref.ref(driver)
    del driver, end
    while gone() is not None:
        gc.collect()
        alarm.join(0.01)  # the thread may still be in the callback
    alarm.join(TIMEOUT)
    assert not alarm._thread.is_alive()
