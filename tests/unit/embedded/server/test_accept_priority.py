"""Established connections take priority, and pending connections are served fairly."""

from __future__ import annotations

import select
import selectors
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from jmsish.embedded.server import accept, listener
from jmsish.embedded.server.accept import PrioritySelector
from jmsish.embedded.server.connection import SocketOutlet
from tests.support.drivers.calls import Threads
from tests.support.drivers.server import TIMEOUT, ToyServer
from tests.support.drivers.toy import ToyConnection
from tests.support.platforms import WINDOWS

READ = selectors.EVENT_READ
WRITE = selectors.EVENT_WRITE

needs_nesting = pytest.mark.skipif(WINDOWS, reason="without nested selectors, all sockets have equal priority")


class Endpoint:
    """A selectable socket and its peer. Upper-case names belong to a second host."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.host = "another host" if name.isupper() else "one host"
        self.near, self.far = socket.socketpair()
        self.make_readable()

    def fileno(self) -> int:
        return self.near.fileno()

    def make_readable(self) -> None:
        self.far.send(b"x")

    def readable(self) -> None:
        self.near.recv(10)

    def writable(self) -> None:
        pass

    def close(self) -> None:
        self.near.close()
        self.far.close()


@pytest.fixture
def endpoints() -> Iterator[Callable[[str], list[Endpoint]]]:
    created: list[Endpoint] = []

    def make(names: str) -> list[Endpoint]:
        created.extend(Endpoint(name) for name in names)
        return created[-len(names) :]

    yield make
    for each in created:
        each.close()


@pytest.fixture
def selector() -> Iterator[PrioritySelector]:
    selector = PrioritySelector()
    yield selector
    selector.close()


def selected(selector: PrioritySelector) -> list[object]:
    return [key.data for key, _ in selector.select(0)]


@needs_nesting
def test_pending_sockets_appear_as_one_selectable(
    selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]
) -> None:
    one, pending = endpoints("ab")
    selector.watch(one, READ, pending=False)
    selector.watch(pending, READ, pending=True)
    assert set(selected(selector)) == {one, selector}
    assert [(each, mask) for each, mask in selector.ready_pending()] == [(pending, READ)]
    pending.readable()
    assert selected(selector) == [one]


def test_pending_sockets_are_served_round_robin(
    selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]
) -> None:
    pending = endpoints("abc")
    for each in pending:
        selector.watch(each, READ, pending=True)
    called = []
    for _ in range(7):
        endpoint, _ = next(selector.ready_pending())
        assert isinstance(endpoint, Endpoint)
        called.append(endpoint.name)
        endpoint.readable()
        endpoint.make_readable()  # keep the socket readable
    assert sorted(called[:3]) == ["a", "b", "c"]
    assert called[3:6] == called[:3] and called[6] == called[0]


def test_busy_host_does_not_starve_another_host(
    selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]
) -> None:
    """The second host arrives mid-round, while 300 sockets of the first are always readable."""
    for each in endpoints("a" * 300):
        selector.watch(each, READ, pending=True)
    next(selector.ready_pending())
    (other,) = endpoints("B")
    selector.watch(other, READ, pending=True)
    iterations = 0
    while True:
        iterations += 1
        endpoint, _ = next(selector.ready_pending())
        if endpoint is other:
            break
        endpoint.readable()
        endpoint.make_readable()  # type: ignore[attr-defined]
    assert iterations <= accept._POLL_INTERVAL + 2
    other.readable()
    other.make_readable()
    following = [next(selector.ready_pending())[0] for _ in range(accept._POLL_INTERVAL + 2)]
    assert other in following


@needs_nesting
def test_promoted_socket_is_selected_directly(
    selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]
) -> None:
    (pending,) = endpoints("a")
    selector.watch(pending, READ, pending=True)
    selector.promote(pending)
    selector.promote(pending)
    assert selected(selector) == [pending] and not list(selector.ready_pending())
    selector.watch(pending, READ | WRITE, pending=True)  # stays promoted
    assert [(key.data, mask) for key, mask in selector.select(0)] == [(pending, READ | WRITE)]
    selector.watch(pending, 0, pending=True)
    assert not selected(selector)


def test_promotion_keeps_event_mask(selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]) -> None:
    pending, unwatched = endpoints("ab")
    selector.watch(pending, WRITE, pending=True)
    selector.promote(pending)
    selector.promote(unwatched)
    assert [(key.data, mask) for key, mask in selector.select(0)] == [(pending, WRITE)]


@needs_nesting
def test_closed_and_promoted_sockets_are_skipped(
    selector: PrioritySelector, endpoints: Callable[[str], list[Endpoint]]
) -> None:
    pending = endpoints("abcd")
    for each in pending:
        selector.watch(each, READ, pending=True)
    first, _ = next(selector.ready_pending())
    gone, entered, left = (each for each in pending if each is not first)
    selector.watch(gone, 0, pending=True)
    gone.close()
    selector.promote(entered)
    assert [each for each, _ in selector.ready_pending()] == [left]


@pytest.fixture
def without_nesting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a platform whose selectors cannot be nested."""
    monkeypatch.setattr(accept.selectors, "DefaultSelector", selectors.SelectSelector)


def test_selector_works_without_nesting(without_nesting: None, endpoints: Callable[[str], list[Endpoint]]) -> None:
    selector = PrioritySelector()
    one, pending = endpoints("ab")
    selector.watch(one, READ, pending=False)
    selector.watch(pending, READ, pending=True)
    assert set(selected(selector)) == {one, pending}
    selector.promote(pending)
    assert set(selected(selector)) == {one, pending}
    selector.close()


def test_broker_works_without_nested_selectors(without_nesting: None) -> None:
    toy = ToyServer("tcp")
    try:
        transports = [toy.connect(f"c{number}") for number in range(3)]
        for transport in transports:
            transport.send(b"echo here\n")
            assert transport.recv(TIMEOUT) == b"here\n"
    finally:
        toy.stop()


# In the I/O thread.


class Pause:
    """Pauses the I/O thread for a block, and records the events it handles afterwards."""

    def __init__(self, toy: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
        self.handled: list[str] = []
        self._wire = toy
        self._resume = threading.Event()
        self._paused = threading.Event()
        handle = listener.SocketReactor._handle

        def record(reactor: listener.SocketReactor, watched: accept.Selectable, mask: int) -> None:
            if isinstance(watched, (SocketOutlet, listener.Listener)):
                self.handled.append(watched.peer if isinstance(watched, SocketOutlet) else "accept")
            handle(reactor, watched, mask)

        monkeypatch.setattr(listener.SocketReactor, "_handle", record)

    def __enter__(self) -> Pause:
        def pause() -> None:
            self._paused.set()
            self._resume.wait(TIMEOUT)

        self._wire.reactor.post(pause)
        assert self._paused.wait(TIMEOUT)
        self.handled.clear()
        return self

    def __exit__(self, *_: object) -> None:
        self._resume.set()

    def wait_readable(self) -> None:
        """Wait until every connection is readable."""
        for outlet in self._wire.reactor._outlets:
            assert select.select([outlet], [], [], TIMEOUT)[0]


@needs_nesting
def test_established_connection_precedes_accepts(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SLICE", 0.0)
    one = tcp.connect("one")
    address = tcp.broker.connections[0].peer
    with Pause(tcp, monkeypatch) as pause:
        new_clients = [socket.create_connection(("127.0.0.1", tcp.port), timeout=TIMEOUT) for _ in range(20)]
        one.send(b"echo here\n")
        pause.wait_readable()
    assert one.recv(TIMEOUT) == b"here\n"
    for each in new_clients:
        assert each.recv(100) == b"hello\n"
        each.close()
    assert pause.handled.index(address) <= 1
    assert pause.handled.count("accept") >= 20


@needs_nesting
def test_iteration_serves_one_pending_connection_last(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SLICE", 0.0)
    iterations = [""]
    run_once, handle = listener.SocketReactor._run_once, listener.SocketReactor._handle

    def record_iteration(reactor: listener.SocketReactor) -> None:
        iterations.append("")
        run_once(reactor)

    def record(reactor: listener.SocketReactor, watched: accept.Selectable, mask: int) -> None:
        iterations[-1] += "a" if isinstance(watched, listener.Listener) else "d" if watched in reactor._pending else "i"
        handle(reactor, watched, mask)

    monkeypatch.setattr(listener.SocketReactor, "_run_once", record_iteration)
    monkeypatch.setattr(listener.SocketReactor, "_handle", record)
    one = tcp.connect("one")
    monkeypatch.setattr(ToyConnection, "is_open", property(lambda self: False, lambda self, value: None), raising=False)
    for _ in range(5):
        new_clients = [socket.create_connection(("127.0.0.1", tcp.port), timeout=TIMEOUT) for _ in range(8)]
        one.send(b"echo turn\n")
        assert one.recv(TIMEOUT) == b"turn\n"
        for each in new_clients:
            assert each.recv(100) == b"hello\n"
            each.close()
    while "".join(iterations).count("d") < 40:
        one.send(b"echo turn\n")
        assert one.recv(TIMEOUT) == b"turn\n"
    assert "".join(iterations).count("a") >= 40
    assert all("d" not in handled[:-1] and handled.count("a") <= 1 for handled in iterations)


def test_replies_start_before_all_sockets_are_read(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    host = [tcp.connect(f"c{number}") for number in range(100)]
    read_before_an_answer: list[int] = []
    with Pause(tcp, monkeypatch) as pause:
        deliver = SocketOutlet.deliver

        def record(outlet: SocketOutlet, data: bytes) -> None:
            read_before_an_answer.append(len(pause.handled))
            deliver(outlet, data)

        monkeypatch.setattr(SocketOutlet, "deliver", record)
        for each in host:
            each.send(b"echo here\n")
        pause.wait_readable()
    for each in host:
        assert each.recv(TIMEOUT) == b"here\n"
    assert 16 < read_before_an_answer[0] <= 32 and len(read_before_an_answer) == 100


def test_io_thread_runs_timers(tcp: ToyServer) -> None:
    """A separate timer thread could hold the broker lock while waiting for the GIL."""
    threads = Threads()
    one = tcp.connect("one")
    one.send(b"at 0.01 later\n")
    assert one.recv(TIMEOUT) == b"later\n"
    pipe = tcp.driver.connect("vm://toy")
    assert pipe.recv(TIMEOUT) == b"hello\n"
    pipe.send(b"name two\nat 0.01 for a pipe\n")  # set by this thread
    assert pipe.recv(TIMEOUT) == b"for a pipe\n"
    assert not threads.new()
    pipe.close()
