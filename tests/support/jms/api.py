"""Run one test body on the sync and asyncio APIs, in memory and over TCP.

A test is a coroutine function that takes the `api` fixture. On asyncio it uses `jmsish.aio` objects directly. On the
sync API it uses `jmsish` objects through the adapters in `blocking`.
"""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import importlib
import itertools
import os
import signal
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Protocol, TypeVar, cast

import pytest

import jmsish
from jmsish import aio
from tests.support.jms.blocking import TIMEOUT, Blocking, Running, inline
from tests.support.jms.cut import cut_in_memory
from tests.support.jms.log import Log, LoopLog
from tests.support.relay import Relay

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

FAST_POLLS = 50
"""Round trips after which `eventually` starts to pause between polls."""

POLL_INTERVAL = 0.005

HANG_TIMEOUT = 100
"""Seconds until a test fails with a dump of all thread stacks. Must be below pytest's own timeout."""


class Task(Awaitable[T_co], Protocol[T_co]):
    def done(self) -> bool: ...


class Api(ABC):
    """Manages the broker, connections and background tasks of one test."""

    def __init__(self, transport: str, observer_class: Callable[[Api, str], QueueObserver] | None = None) -> None:
        self.transport = transport
        self.observer_class = observer_class or QueueObserver
        self.connections: list[aio.Connection] = []
        self._broker: jmsish.EmbeddedBroker | None = None
        self._listener: Any = None
        self._cut: list[aio.Connection] = []
        self._proxies: list[tuple[aio.Connection, Relay]] = []
        self.relays: list[Relay] = []
        """Additional proxies to close after the test."""
        self._observers: dict[str, QueueObserver] = {}
        self._polling_connection: aio.Connection | None = None

    # API-specific operations

    @abstractmethod
    async def _connect(self, url: str, options: dict[str, Any]) -> aio.Connection: ...

    @abstractmethod
    def run(self, scenario: Coroutine[Any, Any, None]) -> None:
        """Run the test, then close its connections and stop its broker."""

    @abstractmethod
    def log(self) -> Log: ...

    @abstractmethod
    async def spawn(self, work: Coroutine[Any, Any, T], name: str = "second") -> Task[T]:
        """Run `work` concurrently in a named thread or task."""

    @abstractmethod
    async def yield_(self) -> None:
        """Let other ready tasks run."""

    @abstractmethod
    async def pause(self) -> None:
        """Sleep for one poll interval."""

    @abstractmethod
    def caller_name(self) -> str:
        """Return the name of the current thread or task."""

    # Broker

    def start_broker(self, **settings: Any) -> jmsish.EmbeddedBroker:
        """Start the broker with these settings. Otherwise it starts with defaults on first use."""
        assert self._broker is None, "the broker is already running"
        self._broker = jmsish.EmbeddedBroker(**settings)
        self._broker.start()
        return self._broker

    @property
    def broker(self) -> jmsish.EmbeddedBroker:
        return self._broker or self.start_broker()

    @property
    def url(self) -> str:
        if self.transport == "vm":
            return self.broker.url
        return str(self.listener.url)

    @property
    def listener(self) -> Any:
        self._listener = self._listener or self.broker.listen()
        return self._listener

    def observe(self, queue: str) -> QueueObserver:
        """Return an observer for the broker's view of a queue."""
        return self._observers.setdefault(queue, self.observer_class(self, queue))

    # Connections

    async def connect(self, url: str | None = None, *, cuttable: bool = False, **options: Any) -> aio.Connection:
        proxy = Relay((self.listener.host, self.listener.port)) if cuttable and self.transport == "tcp" else None
        connection = await self._connect(proxy.url if proxy else url or self.url, options)
        self.connections.append(connection)
        if proxy:
            self._proxies.append((connection, proxy))
        return connection

    def cut(self, connection: aio.Connection) -> None:
        """Simulate a network failure on the connection."""
        if connection in self.connections:
            self.connections.remove(connection)
        self._cut.append(connection)
        for owner, proxy in self._proxies:
            if owner is connection:
                proxy.close()
                return
        assert self.transport == "vm", "only a connection made with cuttable=True can be cut"
        cut_in_memory(connection.raw if isinstance(connection, Blocking) else connection)

    async def barrier(self) -> None:
        """Wait until the broker has processed all earlier frames and the clients have read its responses."""
        for connection in self.connections:
            if not connection.is_closed:
                await self.round_trip(connection)
                await self.yield_()

    async def round_trip(self, connection: aio.Connection) -> None:
        await round_trip(connection)

    async def round_trips(self, count: int) -> None:
        """Make round trips on a separate connection, giving other threads and tasks time to run.

        The connection uses the test's own transport. An event loop that never sleeps would starve the broker's I/O
        thread for seconds: a thread requests the GIL only after 5 ms without a release, and the loop releases it
        briefly on every iteration.
        """
        if self._polling_connection is None:
            self._polling_connection = await self._connect(self.url, {})
        for _ in range(count):
            await self.round_trip(self._polling_connection)
            await self.yield_()

    async def eventually(self, condition: Callable[[], bool], description: Callable[[], str]) -> None:
        """Poll until `condition` is true, making a round trip between polls.

        Polling slows down after a while, because some conditions depend on a timer (DUPS_OK acknowledgements).
        """
        deadline = time.monotonic() + TIMEOUT
        for attempt in itertools.count():
            if condition():
                return
            if time.monotonic() > deadline:
                raise AssertionError(f"timed out waiting for {description()}")
            if attempt > FAST_POLLS:
                await self.pause()
            await self.round_trips(1)

    async def wait_until_receiving(self, *consumers: aio.MessageConsumer) -> None:
        """Wait until a receive call is blocked on each consumer. `spawn` alone does not guarantee that."""
        for consumer in consumers:
            core = getattr(consumer, "_consumer", consumer)._core  # JMSConsumer wraps a MessageConsumer.
            await self.eventually(lambda core=core: core.waiter is not None, lambda: "a blocked receive")

    # Teardown

    async def _run_and_clean_up(self, scenario: Coroutine[Any, Any, None]) -> None:
        try:
            await scenario
            for connection in self.connections + self._cut:
                await connection.close()
            for observer in self._observers.values():
                await observer.wait_all_released()
            if self._polling_connection is not None:
                await self._polling_connection.close()
            for _ in range(3):
                await self.yield_()  # The loop closes sockets on a later iteration, and the broker waits for them.
        finally:
            for relay in [*self.relays, *(proxy for _, proxy in self._proxies)]:
                relay.close()
            if self._broker is not None:
                self._broker.stop()


class SyncApi(Api):
    async def _connect(self, url: str, options: dict[str, Any]) -> aio.Connection:
        return cast("aio.Connection", Blocking(jmsish.connect(url, **options)))

    def run(self, scenario: Coroutine[Any, Any, None]) -> None:
        with fail_on_hang():
            inline(self._run_and_clean_up(scenario))

    def log(self) -> Log:
        return Log()

    async def spawn(self, work: Coroutine[Any, Any, T], name: str = "second") -> Task[T]:
        return Running(work, name)

    async def yield_(self) -> None:
        """Do nothing: threads are scheduled preemptively."""

    async def pause(self) -> None:
        threading.Event().wait(POLL_INTERVAL)

    def caller_name(self) -> str:
        return threading.current_thread().name


class AioApi(Api):
    async def _connect(self, url: str, options: dict[str, Any]) -> aio.Connection:
        return await aio.connect(url, **options)

    def run(self, scenario: Coroutine[Any, Any, None]) -> None:
        with fail_on_hang():
            # JMSISH_TEST_LOOP=uvloop runs the scenarios on that event loop.
            importlib.import_module(os.environ.get("JMSISH_TEST_LOOP", "asyncio")).run(self._run_and_clean_up(scenario))

    def log(self) -> Log:
        return LoopLog()

    async def spawn(self, work: Coroutine[Any, Any, T], name: str = "second") -> Task[T]:
        task = asyncio.create_task(work, name=name)
        await self.yield_()
        return task

    async def yield_(self) -> None:
        await asyncio.sleep(0)

    async def pause(self) -> None:
        await asyncio.wait([asyncio.get_running_loop().create_future()], timeout=POLL_INTERVAL)

    def caller_name(self) -> str:
        task = asyncio.current_task()
        assert task is not None
        return task.get_name()


API_VARIANTS: dict[str, tuple[type[Api], str]] = {
    "sync-vm": (SyncApi, "vm"),
    "sync-tcp": (SyncApi, "tcp"),
    "aio-vm": (AioApi, "vm"),
    "aio-tcp": (AioApi, "tcp"),
}


tcp_only = pytest.mark.parametrize("api", ["sync-tcp", "aio-tcp"], indirect=True)


class QueueObserver:
    """The broker's view of one queue. `depth` counts both available and acquired messages."""

    def __init__(self, api: Api, name: str) -> None:
        self.api = api
        self.name = name

    def __repr__(self) -> str:
        return f"{self.name}: depth {self.depth}, acquired {self.acquired}"

    def _view(self) -> Any:
        with contextlib.suppress(jmsish.InvalidDestinationError):
            return self.api.broker.queue(self.name)
        return None

    @property
    def depth(self) -> int:
        view = self._view()
        return view.depth if view else 0

    @property
    def acquired(self) -> int:
        view = self._view()
        return view.acquired if view else 0

    @property
    def bodies(self) -> list[Any]:
        """The bodies of all messages, including acquired ones, in queue order."""
        view = self._view()
        return [message.body for message in view.messages(acquired=True)] if view else []

    async def assert_depth(self, depth: int, *, acquired: int | None = None) -> None:
        """Assert the depth once the broker has processed everything sent so far."""
        await self.api.barrier()
        assert self.depth == depth, f"expected depth {depth}, {self!r}"
        if acquired is not None:
            assert self.acquired == acquired, f"expected {acquired} acquired, {self!r}"

    async def wait_for_depth(self, depth: int, *, acquired: int | None = None) -> None:
        """Wait for the depth. Use this after a network failure, and with AUTO or DUPS_OK, which acknowledge late."""
        await self.api.eventually(
            lambda: self.depth == depth and acquired in (None, self.acquired),
            lambda: f"depth {depth}, acquired {acquired}; {self!r}",
        )

    async def wait_prefetched(self, count: int) -> None:
        """Wait until `count` messages are acquired and have reached their clients."""
        await self.api.eventually(lambda: self.acquired == count, lambda: f"{count} prefetched; {self!r}")
        await self.api.barrier()

    async def wait_all_released(self) -> None:
        await self.api.eventually(lambda: self.acquired == 0, lambda: f"all messages to be released; {self!r}")


async def round_trip(connection: aio.Connection) -> None:
    session = await connection.create_session()
    await session.close()


@contextlib.contextmanager
def fail_on_hang() -> Iterator[None]:
    """Fail the test and dump all thread stacks if it hangs."""
    if not hasattr(signal, "SIGALRM") or threading.current_thread() is not threading.main_thread():
        yield
        return

    def on_alarm(*_: object) -> None:
        faulthandler.dump_traceback(file=sys.__stderr__ or sys.stderr, all_threads=True)
        raise AssertionError(f"the scenario hung for {HANG_TIMEOUT} s")

    previous_handler = signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, HANG_TIMEOUT)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous_handler)
