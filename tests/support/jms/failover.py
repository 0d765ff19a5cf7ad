"""A failover connection that tests can interrupt repeatedly."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

from jmsish import aio
from jmsish.client import recovery as restoring
from jmsish.testing import cut
from tests.support.jms.api import Api
from tests.support.jms.blocking import Blocking
from tests.support.relay import Relay


class FaultyProxy(Relay):
    """A TCP proxy that can refuse connections or discard traffic."""

    def __init__(self, host: str, port: int) -> None:
        self.refusing = False
        """Close new connections immediately."""
        self.to_refuse = 0
        """Number of upcoming connections to close after their protocol header."""
        self.mute = False
        """Discard traffic instead of forwarding it."""
        super().__init__((host, port))

    def reach(self, near: socket.socket) -> socket.socket | None:
        if self.refusing:
            return None
        if self.to_refuse:
            near.recv(8)
            self.to_refuse -= 1
            return None
        return super().reach(near)

    def relay(self, source: socket.socket, sink: socket.socket, action: str) -> None:
        while data := source.recv(65536):
            if not self.mute:
                sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


class FailoverClient:
    """Opens a `failover:` connection, records its events and interrupts it on demand."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.log = api.log()
        self.events: list[Any] = []
        self.proxy = FaultyProxy(api.listener.host, api.listener.port) if api.transport == "tcp" else None
        if self.proxy is not None:
            api.relays.append(self.proxy)
        self.connection: aio.Connection

    @property
    def url(self) -> str:
        return f"failover:({self.proxy.url if self.proxy else self.api.url})"

    async def connect(self, **options: Any) -> aio.Connection:
        self.connection = await self.api.connect(self.url, **options)
        self.connection.event_listener = self._on_event  # type: ignore[attr-defined]
        return self.connection

    def _on_event(self, event: Any) -> None:
        self.events.append(event)
        self.log.add(type(event).__name__)

    def cut(self) -> None:
        if self.proxy is not None:
            self.proxy.cut()
        else:
            raw = self.connection
            cut(raw.raw if isinstance(raw, Blocking) else raw)

    @contextlib.asynccontextmanager
    async def offline(self) -> AsyncIterator[None]:
        """Cut the connection and delay reconnection until the block exits."""
        resume: Future[None] = Future()

        def pause(*_: Any) -> Iterator[tuple[Future[None], None]]:
            yield resume, None

        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(restoring, "_pause", pause)
            self.cut()
            await self.log.wait_for("ConnectionInterrupted")
            try:
                yield
                assert "ConnectionRestored" not in self.log.items
            finally:
                resume.set_result(None)

    async def wait_restored(self, times: int = 1) -> None:
        """Wait until the connection has been restored `times` times in total."""
        while self.log.items.count("ConnectionRestored") < times:
            await self.log.wait_for_count(len(self.log.items) + 1)

    async def cut_and_wait(self) -> None:
        """Cut the connection and wait until it is restored."""
        times = self.log.items.count("ConnectionRestored")
        self.cut()
        await self.wait_restored(times + 1)

    def events_of(self, event_type: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, event_type)]
