"""Input scheduling: time slices, fairness and backpressure."""

from __future__ import annotations

from itertools import count, pairwise

import pytest

from jmsish.embedded.server import driver as driver_module
from jmsish.embedded.server import scheduler
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.server.scheduler import SMALL_INPUT, InputBacklog
from tests.support.drivers.sink import Sink
from tests.support.drivers.toy import OUTPUT_LIMIT, ToyBroker, ToyConnection


@pytest.fixture
def driver() -> BrokerDriver:
    return BrokerDriver(ToyBroker(lambda: 0.0), name="toy", clock=lambda: 0.0)


def open_entry(driver: BrokerDriver) -> tuple[object, Sink]:
    sink = Sink()
    return driver.open(sink, trusted=False, resume=sink.resume), sink


# One connection's backlog.


def slice_sizes(backlog: InputBacklog) -> list[int]:
    sizes: list[int] = []
    while backlog.chunks:
        backlog.process_slice(lambda part: sizes.append(len(part)))
    return sizes


def test_slice_size_follows_cost_per_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slice is 0.1 ms of work, which is 2000 bytes at 50 ns per byte."""
    now = [0.0]

    def clock() -> float:
        now[0] += 0.0001
        return now[0]

    monkeypatch.setattr(scheduler, "thread_time", clock)
    backlog = InputBacklog(lambda: None)
    backlog.cost_per_byte = 5e-8
    backlog.put(bytes(5000))
    assert slice_sizes(backlog) == [2000, 2000, 1000]
    assert backlog.cost_per_byte == pytest.approx((5e-8 + 1e-7) / 2)


def test_slice_size_adapts_to_measured_cost() -> None:
    backlog = InputBacklog(lambda: None)
    backlog.record_cost(100_000, 0.0)
    backlog.record_cost(100_000, 0.0)
    assert backlog.cost_per_byte < 1e-7
    for _ in range(40):
        backlog.record_cost(1, 10.0)
    backlog.put(bytes(1000))
    assert slice_sizes(backlog)[:3] == [128, 128, 128]
    for _ in range(80):
        backlog.record_cost(1000, 0.0)
    backlog.put(bytes(1 << 18))
    assert slice_sizes(backlog) == [1 << 18]


def test_slicing_preserves_bytes() -> None:
    backlog = InputBacklog(lambda: None)
    backlog.cost_per_byte = 1e-6
    chunks = [bytes([number]) * (500 + 700 * number) for number in range(6)]
    for chunk in chunks:
        backlog.put(chunk)
    got: list[bytes] = []
    while backlog.chunks:
        backlog.process_slice(got.append)
        backlog.cost_per_byte = 1e-6
    assert b"".join(got) == b"".join(chunks)


# In the driver.


def test_small_request_overtakes_flood(driver: BrokerDriver) -> None:
    (flood, flooded), (other, other_sink) = open_entry(driver), open_entry(driver)
    driver.enqueue(flood, b"echo x\n" * 100_000)
    driver.pump()
    assert flood.backlog.chunks and driver._backlogged
    before = len(flooded.output)
    driver.feed(other, b"echo polite\n")
    assert other_sink.output.endswith(b"polite\n")
    assert len(flooded.output) == before
    assert flooded.resumed == 0
    while driver.process_backlog() is not None:
        pass
    assert flooded.output.count(b"x\n") == 100_000 and flooded.resumed >= 1 and not flood.backlog.chunks


def test_round_yields_to_pending_io(driver: BrokerDriver) -> None:
    (flood, flooded) = open_entry(driver)
    driver.io_pending = lambda: True
    driver.enqueue(flood, b"echo x\n" * 50_000)
    rounds = 0
    while driver.process_backlog() is not None:
        rounds += 1
    assert rounds > 3 and flooded.output.count(b"x\n") == 50_000


def test_paused_output_resumes_during_backlog(driver: BrokerDriver) -> None:

    class Reader(Sink):
        def wake(self) -> None:
            self.consumed = self.delivered
            if self.paused:
                driver.enqueue(entry, None)

    sink = Reader()
    entry = driver.open(sink, trusted=False, resume=sink.resume)
    driver.io_pending = lambda: True
    driver.enqueue(entry, b"echo x\n" * 20_000 + b"flood 3000 1000\n")
    while driver.process_backlog() is not None:
        pass
    assert sink.output.count(b"x\n") >= 20_000 and sink.output.endswith(b"00002999" + b"x" * 991 + b"\n")
    assert not sink.paused and not driver._inbox


@pytest.fixture
def slow_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    now = count()
    monkeypatch.setattr(driver_module, "monotonic", lambda: float(next(now)))


def test_large_output_does_not_delay_other_replies(driver: BrokerDriver, slow_steps: None) -> None:
    (greedy, greedy_sink), (other, other_sink) = open_entry(driver), open_entry(driver)
    driver.enqueue(greedy, b"flood 2000 1000\n")
    driver.enqueue(other, b"echo polite\n")
    while driver.process_backlog() is not None:
        pass
    assert greedy_sink.output.count(b"x\n") > 1000
    batches = [after - before for before, after in pairwise([0, *greedy_sink.woken])]
    assert len(batches) > 1 and max(batches) < 3 * OUTPUT_LIMIT
    assert other_sink.output == b"hello\npolite\n" and len(other_sink.woken) == 2


def test_feed_flushes_all_output(driver: BrokerDriver, slow_steps: None) -> None:
    """The feeding thread will not come back to finish the work."""
    (greedy, greedy_sink) = open_entry(driver)
    driver.feed(greedy, b"flood 2000 500\n")
    assert greedy_sink.output.count(b"x\n") == 2000 and driver.process_backlog() is None


def test_several_floods_take_turns(driver: BrokerDriver) -> None:
    both = [open_entry(driver) for _ in range(2)]
    for entry, _ in both:
        driver.enqueue(entry, b"echo x\n" * 50_000)
    driver.io_pending = lambda: True
    for _ in range(6):
        driver.process_backlog()
    assert all(entry.backlog.chunks for entry, _ in both)
    counts = [sink.output.count(b"x\n") for _, sink in both]
    assert min(counts) > 0 and driver.process_backlog() == 0.0


def test_pump_processes_one_slice_of_first_flood(driver: BrokerDriver) -> None:
    floods = [open_entry(driver) for _ in range(20)]
    for entry, _ in floods:
        driver.enqueue(entry, b"echo x\n" * 50_000)
    driver.pump()
    assert [bool(sink.output.count(b"x\n")) for _, sink in floods] == [True] + [False] * 19
    driver.io_pending = lambda: True
    for _ in range(20):
        driver.process_backlog()
    assert all(sink.output.count(b"x\n") for _, sink in floods)


def test_small_input_is_processed_immediately(driver: BrokerDriver) -> None:
    (entry, sink) = open_entry(driver)
    driver.feed(entry, b"echo x\n" * (SMALL_INPUT // 7))
    assert not entry.backlog.chunks and sink.output.count(b"x\n") == SMALL_INPUT // 7


def test_new_input_follows_backlog(driver: BrokerDriver) -> None:
    (entry, sink) = open_entry(driver)
    driver.feed(entry, b"echo x\n" * 50_000)
    driver.feed(entry, b"echo last\n")
    assert not sink.output.endswith(b"last\n")
    while driver.process_backlog() is not None:
        pass
    assert sink.output.endswith(b"last\n")


def test_eof_follows_backlog(driver: BrokerDriver) -> None:
    (entry, sink) = open_entry(driver)
    driver.feed(entry, b"echo x\n" * 50_000)
    driver.feed(entry, b"")
    connection = entry.connection
    assert not connection.eof and not sink.ended
    while driver.process_backlog() is not None:
        pass
    assert connection.eof and sink.ended and sink.output.count(b"x\n") == 50_000


def test_unread_output_pauses_input(driver: BrokerDriver) -> None:
    (entry, sink) = open_entry(driver)
    sink.paused, sink.delivered, entry.connection.unsent = True, 2 << 20, 1 << 20
    driver.feed(entry, b"echo a\n")
    driver.feed(entry, b"echo b\n")
    assert entry.connection.received == 0 and driver.process_backlog() is None
    sink.consumed, entry.connection.unsent = sink.delivered, 0
    driver.feed(entry, None)
    while driver.process_backlog() is not None:
        pass
    assert sink.output.endswith(b"a\nb\n") and sink.resumed >= 1


def test_eof_processes_paused_input(driver: BrokerDriver) -> None:
    """The input may contain messages."""
    (entry, sink) = open_entry(driver)
    connection = entry.connection
    sink.paused, sink.delivered, connection.unsent = True, 2 << 20, 1 << 20
    driver.feed(entry, b"echo a\n")
    driver.feed(entry, b"")
    while driver.process_backlog() is not None:
        pass
    assert connection.received == 7 and connection.eof and entry.removed


@pytest.mark.parametrize("size", [1, 50_000])
def test_input_waits_for_connection_job(driver: BrokerDriver, size: int) -> None:
    (entry, sink) = open_entry(driver)
    connection = entry.connection
    connection.is_busy = True
    driver.feed(entry, b"echo x\n" * size)
    driver.feed(entry, b"echo last\n")
    driver.feed(entry, b"")
    assert driver.process_backlog() is None
    assert connection.received == 0 and not connection.eof and not entry.eof_delivered
    connection.is_busy = False
    driver.call(lambda: None)
    while driver.process_backlog() is not None:
        pass
    assert sink.output.endswith(b"x\nlast\n") and connection.eof and entry.removed


def test_closed_busy_connection_is_removed(driver: BrokerDriver) -> None:
    (entry, _) = open_entry(driver)
    entry.connection.is_busy = True
    driver.feed(entry, b"echo x\n")
    entry.connection.close()
    driver.call(lambda: None)
    while driver.process_backlog() is not None:
        pass
    assert entry.removed


def test_failed_connection_drops_backlog(driver: BrokerDriver) -> None:
    (entry, sink) = open_entry(driver)
    backlog = entry.backlog
    driver.feed(entry, b"fault\n" + b"echo x\n" * 50_000)
    while driver.process_backlog() is not None:
        pass
    assert entry.removed and sink.ended and not backlog.chunks


def test_pipe_input_is_not_sliced(driver: BrokerDriver) -> None:
    pipe = driver.connect("vm://toy")
    pipe.recv_nowait()
    pipe.send(b"echo x\n" * 50_000)
    assert (pipe.recv_nowait() or b"").count(b"x\n") == 50_000


def test_backlog_from_other_thread_wakes_io_thread(driver: BrokerDriver) -> None:
    woken: list[int] = []
    driver.on_backlog = lambda: woken.append(1)
    (entry, _) = open_entry(driver)
    driver.enqueue(entry, b"echo x\n" * 50_000)
    driver.call(lambda: None)
    assert woken and entry.backlog.chunks


def test_reading_resumes_if_first_slice_clears_backlog(driver: BrokerDriver) -> None:
    """The I/O thread may have seen the backlog and paused reading in the meantime."""
    (entry, sink) = open_entry(driver)
    driver.feed(entry, b"echo x\n" * (SMALL_INPUT // 7 + 10))
    while driver.process_backlog() is not None:
        pass
    assert not entry.backlog.chunks and sink.resumed >= 1


def test_output_recipient_has_timers_refreshed(driver: BrokerDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection closed by another one needs its close timeout scheduled."""
    (first, _), (other, sink) = open_entry(driver), open_entry(driver)
    driver.feed(other, b"name other\n")
    ticked: list[object] = []
    monkeypatch.setattr(ToyConnection, "tick", lambda connection, now: ticked.append(connection))
    driver.feed(first, b"say other bye\n")
    assert sink.output.endswith(b"bye\n")
    assert len(ticked) == 2 and set(ticked) == {first.connection, other.connection}
