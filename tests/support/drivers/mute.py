"""A TCP relay that can drop traffic or stop reading while the connection stays open."""

from __future__ import annotations

import socket
import threading

from tests.support.relay import Relay


class MutableProxy(Relay):
    """Relays connections to a broker's port. After `mute`, it discards all data."""

    def __init__(self, port: int) -> None:
        self._muted = threading.Event()
        self._reading = threading.Event()
        self._reading.set()
        super().__init__(("127.0.0.1", port))

    def mute(self) -> None:
        self._muted.set()

    def stall(self) -> None:
        """Stop reading, so that the socket buffers fill and the client's writes block."""
        self._reading.clear()

    def resume(self) -> None:
        """Resume reading."""
        self._reading.set()

    def close(self) -> None:
        self._reading.set()
        super().close()

    def relay(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        while data := source.recv(65536):
            if not self._muted.is_set():
                sink.sendall(data)
            self._reading.wait()
