"""A TCP relay for fault injection, and socket helpers."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Iterable, Iterator

UP, DOWN = "up", "down"
"""Directions: client to broker, and broker to client."""


class Relay:
    """Relays connections to a target. Sockets are tracked at once, so that closing never leaks one."""

    def __init__(self, target: tuple[str, int] | None = None) -> None:
        self.target = target
        self._lock = threading.Lock()
        self._closed = False
        self._ends: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, name=type(self).__name__, daemon=True).start()

    @property
    def url(self) -> str:
        return f"amqp://127.0.0.1:{self.port}"

    # Hooks for subclasses.

    def reach(self, near: socket.socket) -> socket.socket | None:
        """Return the upstream socket for a new client, or None to drop the client."""
        assert self.target is not None
        return onward(near, self.target)

    def relay(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        """Forward data until EOF."""
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)

    # Connections.

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                if self._track(near):
                    self._join(near)

    def _join(self, near: socket.socket) -> None:
        far = None
        with contextlib.suppress(OSError):
            far = self.reach(near)
        if far is None:
            self._drop(near)
        elif self._track(far):
            for source, sink, direction in ((near, far, UP), (far, near, DOWN)):
                threading.Thread(target=self._run, args=(source, sink, direction), daemon=True).start()

    def _track(self, end: socket.socket) -> bool:
        with self._lock:
            if not self._closed:
                self._ends.append(end)
                return True
        end.close()
        return False

    def _drop(self, end: socket.socket) -> None:
        with self._lock:
            if end in self._ends:
                self._ends.remove(end)
        end.close()

    def _run(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        with contextlib.suppress(OSError):
            self.relay(source, sink, direction)

    # Shutdown.

    def cut(self) -> None:
        """Reset all connections, discarding data in flight. New connections are still accepted."""
        with self._lock:
            ends, self._ends = self._ends, []
        reset(ends)

    def close(self) -> None:
        """Stop accepting and reset all connections."""
        with self._lock:
            self._closed = True
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # close() alone does not wake accept()
        self._listener.close()
        self.cut()


@contextlib.contextmanager
def vacant_port() -> Iterator[int]:
    """Reserve a port that refuses connections. A merely free port could be taken by another test or the client."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


def undelayed(end: socket.socket) -> socket.socket:
    """Set TCP_NODELAY, to avoid 40 ms stalls between Nagle's algorithm and delayed ACKs."""
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return end


def onward(near: socket.socket, target: tuple[str, int]) -> socket.socket:
    """Connect to the target for an accepted socket, closing that socket on failure."""
    try:
        undelayed(near)
        return undelayed(socket.create_connection(target))
    except OSError:
        near.close()
        raise


def reset(ends: Iterable[socket.socket]) -> None:
    for end in ends:
        with contextlib.suppress(OSError):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            end.shutdown(socket.SHUT_RDWR)
        end.close()
