"""An HTTP CONNECT proxy on a loopback port."""

import socket

from tests.support.relay import Relay, onward


class Proxy(Relay):
    """Records each request, sends a fixed response, and opens the tunnel if that response is a 200."""

    def __init__(self, answer: bytes = b"HTTP/1.1 200 Connection established\r\n\r\n") -> None:
        self.requests: list[bytes] = []
        self._answer = answer
        super().__init__()

    @property
    def url(self) -> str:
        return f"http://ann:s3cret@127.0.0.1:{self.port}"

    def reach(self, near: socket.socket) -> socket.socket | None:
        request = near.recv(4096)
        self.requests.append(request)
        if b" 200 " not in self._answer:
            near.sendall(self._answer)
            return None
        host, _, port = request.split()[1].decode().rpartition(":")
        far = onward(near, (host, int(port)))
        near.sendall(self._answer)
        return far
