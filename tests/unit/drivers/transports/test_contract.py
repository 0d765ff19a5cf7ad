"""Behaviour common to all transports."""

from __future__ import annotations

import threading

import pytest

from jmsish.errors import ConnectionLostError
from tests.support.drivers.server import TIMEOUT, LineReader, ToyServer


def read_exactly(transport, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = transport.recv(TIMEOUT)
        assert part
        data += part
    assert len(data) == size
    return data


def test_round_trip(toy: ToyServer) -> None:
    transport = toy.connect()
    assert transport.recv_nowait() is None
    transport.send(b"echo one\n")
    assert transport.recv(TIMEOUT) == b"one\n"
    transport.send(b"echo two\n")
    assert transport.recv(None) == b"two\n"
    assert not transport.closed


def test_peer_has_a_name(toy: ToyServer) -> None:
    transport = toy.connect()
    assert transport.peer == ("vm://toy" if toy.kind == "pipe" else f"127.0.0.1:{toy.port}")
    assert transport.peer in repr(transport) and "open" in repr(transport)


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_fragmented_input(toy: ToyServer, size: int) -> None:
    transport, sent = toy.connect(), b"".join(b"echo %d\n" % number for number in range(100))
    for start in range(0, len(sent), size):
        transport.send(sent[start : start + size])
    expected = sent.replace(b"echo ", b"")
    assert read_exactly(transport, len(expected)) == expected


def test_large_payload_round_trip(toy: ToyServer) -> None:
    transport = toy.connect()
    line = bytes(range(32, 127)) * 50_000
    writer = threading.Thread(target=transport.send, args=(b"echo " + line + b"\n",))
    writer.start()
    assert read_exactly(transport, len(line) + 1) == line + b"\n"
    writer.join(TIMEOUT)


def test_timeout_loses_nothing(toy: ToyServer) -> None:
    transport = toy.connect()
    for timeout in (0, 0.01):
        with pytest.raises(TimeoutError):
            transport.recv(timeout)
    transport.send(b"echo after\n")
    assert transport.recv(TIMEOUT) == b"after\n"


def test_reader_waits_while_another_thread_sends(toy: ToyServer) -> None:
    transport = toy.connect()
    got: list[bytes] = []
    reader = threading.Thread(target=lambda: got.append(transport.recv(TIMEOUT)))
    reader.start()
    transport.send(b"echo to the reader\n")
    reader.join(TIMEOUT)
    assert got == [b"to the reader\n"]


def test_interrupt_wakes_reader_without_closing(toy: ToyServer) -> None:
    transport = toy.connect()
    out = threading.Event()

    def read() -> None:
        with pytest.raises(TimeoutError):
            transport.recv(None)
        out.set()

    reader = threading.Thread(target=read)
    reader.start()
    transport.interrupt()
    assert out.wait(TIMEOUT)
    reader.join()
    transport.send(b"echo goes on\n")
    assert transport.recv(TIMEOUT) == b"goes on\n"


def test_early_interrupt_applies_to_next_wait(toy: ToyServer) -> None:
    transport = toy.connect()
    transport.interrupt()
    transport.interrupt()
    with pytest.raises(TimeoutError):
        transport.recv(None)
    with pytest.raises(TimeoutError):
        transport.recv(0.01)


def test_close_wakes_reader(toy: ToyServer) -> None:
    transport = toy.connect()
    got: list[bytes] = []
    waiting = threading.Event()

    def read() -> None:
        waiting.set()
        got.append(transport.recv(None))

    reader = threading.Thread(target=read)
    reader.start()
    assert waiting.wait(TIMEOUT)
    transport.close()
    reader.join(TIMEOUT)
    assert got == [b""] and transport.closed


def test_after_close(toy: ToyServer) -> None:
    transport = toy.connect()
    transport.send(b"echo unread\n")
    transport.close()
    transport.close()
    assert transport.closed and "closed" in repr(transport)
    assert transport.recv(0) == b"" and transport.recv(None) == b"" and transport.recv_nowait() == b""
    with pytest.raises(ConnectionLostError, match="is closed"):
        transport.send(b"echo more\n")
    transport.interrupt()


def test_broker_sees_close(toy: ToyServer) -> None:
    transport, watcher = toy.connect("mine"), toy.connect("watcher")
    transport.close()
    lines = LineReader(watcher)
    while True:  # poll with round trips
        watcher.send(b"echo seen\n")
        assert lines.next() == b"seen"
        if toy.broker.connections[0].eof:
            break


def test_final_output_precedes_eof(toy: ToyServer) -> None:
    transport = toy.connect()
    transport.send(b"nonsense\n")
    assert read_exactly(transport, 10) == b"wrong\nbye\n"
    assert transport.recv(TIMEOUT) == b""
    assert transport.recv(0) == b"" and transport.recv_nowait() == b""
    assert not transport.closed


def test_send_to_closed_peer_eventually_fails(toy: ToyServer) -> None:
    transport = toy.connect()
    transport.send(b"bye\n")
    assert read_exactly(transport, 4) == b"bye\n"
    assert transport.recv(TIMEOUT) == b""
    toy.stop()
    with pytest.raises(ConnectionLostError, match=transport.peer):
        for _ in range(1000):
            transport.send(b"echo anybody there\n")


def test_connections_do_not_mix(toy: ToyServer) -> None:
    transports = [toy.connect(f"n{number}") for number in range(10)]
    for number, transport in enumerate(transports):
        transport.send(b"say n%d from %d\n" % ((number + 1) % 10, number))
    for number, transport in enumerate(transports):
        assert LineReader(transport).next() == b"from %d" % ((number - 1) % 10)


@pytest.mark.parametrize("count", [6])
def test_concurrent_senders_keep_order(toy: ToyServer, count: int) -> None:
    rounds, failures = 100, []
    transports = [toy.connect(f"n{number}") for number in range(count)]

    def worker(me: int) -> None:
        lines, seen = LineReader(transports[me]), dict.fromkeys(range(count), -1)
        for turn in range(rounds):
            transports[me].send(b"".join(b"say n%d %d %d\n" % (to, me, turn) for to in range(count)))
            for _ in range(count):
                sender, number = map(int, lines.next().split())
                if number != seen[sender] + 1:
                    failures.append((me, sender, number))
                seen[sender] = number

    threads = [threading.Thread(target=worker, args=(number,), daemon=True) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert not failures and not any(thread.is_alive() for thread in threads)
    assert toy.broker.lost == 0
