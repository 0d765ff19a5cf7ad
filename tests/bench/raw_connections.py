"""Thousands of raw connections in one thread. They send prebuilt frames, so the load generator needs little CPU."""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Callable

from tests.support.broker.client_frames import HEARTBEAT

HEARTBEAT_INTERVAL = 12.0
"""Seconds between a connection's heartbeats. The broker requires one every 30 seconds."""
SLOTS = 600
"""Heartbeats are spread over this many slots, as those of independent clients would be."""


class RawConnection:
    """A socket that discards its input."""

    def __init__(self, pool: ConnectionPool, handshake: bytes, *, reads: bool = True) -> None:
        self.pool = pool
        self.socket = socket.create_connection(pool.address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(handshake)
        self.socket.setblocking(False)
        self.received = 0
        self.sent = 0
        self.unsent = b""
        self.closed = False
        if reads:
            pool.selector.register(self.socket, selectors.EVENT_READ, self)
        pool.connections[self] = None

    def send(self, data: bytes) -> bool:
        """Write without blocking. Return False if data remains buffered or the connection is closed."""
        if self.closed:
            return False
        data = self.unsent + data
        try:
            sent = self.socket.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.close()
            return False
        self.unsent = data[sent:]
        return not self.unsent

    def read(self) -> None:
        try:
            data = self.socket.recv(1 << 18)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self.received += len(data)
        if not data:
            self.close()

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.pool.connections.pop(self, None)
            if self.socket in self.pool.selector.get_map():
                self.pool.selector.unregister(self.socket)
            self.socket.close()


class ConnectionPool:
    """Keeps a set of raw connections alive."""

    def __init__(self, host: str, port: int) -> None:
        self.address = (host, port)
        self.selector = selectors.DefaultSelector()
        self.connections: dict[RawConnection, None] = {}
        self._heartbeat_at = time.monotonic()
        self._slot = 0

    def pump(self, seconds: float, work: Callable[[], float] | None = None) -> None:
        """Serve the connections for `seconds`. `work` returns the delay until its next call."""
        end = time.monotonic() + seconds
        due = 0.0
        while (now := time.monotonic()) < end:
            if work is not None and now >= due:
                due = time.monotonic() + work()
            if now >= self._heartbeat_at:
                self._heartbeat_at = now + HEARTBEAT_INTERVAL / SLOTS
                self._slot = (self._slot + 1) % SLOTS
                for connection in list(self.connections)[self._slot :: SLOTS]:
                    connection.send(HEARTBEAT)
            wait = max(min(end, due if work is not None else end, self._heartbeat_at) - time.monotonic(), 0)
            for key, _ in self.selector.select(wait):
                key.data.read()

    def drain(self) -> None:
        """Read until the broker falls silent."""
        while ready := self.selector.select(0.3):
            for key, _ in ready:
                key.data.read()
