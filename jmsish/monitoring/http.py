"""A small read-only HTTP server that slow clients cannot stall.

Each connection gets a thread and one response. `http.server.ThreadingHTTPServer` would start any number of threads;
here, a new connection beyond the limit displaces the oldest, so a probe is answered however many others are stuck.
"""

from __future__ import annotations

import gzip
import logging
import re
import selectors
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler
from io import BufferedIOBase
from typing import Any, Final, NamedTuple

from jmsish._util.time import monotonic
from jmsish.drivers.threads import Wakeup, log_exception, start_daemon

MAX_CONNECTIONS: Final = 32
_MAX_THREADS: Final = 4 * MAX_CONNECTIONS
"""A displaced connection keeps its thread until its page is built. This bounds the threads if that never happens."""
MAX_HEADER_BYTES: Final = 32 << 10
"""The size of all headers of a request. The standard library would read 100 lines of 64 KiB."""
_SOCKET_TIMEOUT: Final = 10.0
_DRAIN_SECONDS: Final = 2.0
_GZIP: Final = re.compile(r"(?:^|,)\s*gzip\s*(?:;\s*q=(?:1|0\.0*[1-9])[.\d]*\s*)?(?:,|$)", re.IGNORECASE)
"""Finds gzip in an Accept-Encoding header, unless its weight is 0 (RFC 9110, 12.5.3)."""
_RETRY_SECONDS: Final = 0.1
_CLOSE_SECONDS: Final = 5.0

_log = logging.getLogger("jmsish.drivers")


class Response(NamedTuple):
    status: HTTPStatus
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


Routes = Mapping[str, Callable[[], Response]]


class HttpServer:
    """Answers GET and HEAD for a fixed set of paths, from creation until :meth:`close`."""

    def __init__(self, host: str, port: int, routes: Routes) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._listener = socket.create_server((host, port), family=family, backlog=128)
        self._listener.setblocking(False)
        self.port: int = self._listener.getsockname()[1]
        self._routes = routes
        self._threads: dict[socket.socket, threading.Thread] = {}
        """The connections, oldest first.

        Only the accepting thread closes them, or `close` once it has ended. If their own threads did, `_disconnect`
        could hit a descriptor that had just been reused for another socket.
        """
        self._closing = threading.Event()
        self._wakeup = Wakeup()
        self._thread = threading.Thread(target=self._run, name="jmsish-http", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop listening and end the open connections. Idempotent."""
        if self._closing.is_set():
            return
        self._closing.set()
        self._wakeup.set()
        self._thread.join()
        self._wakeup.close()
        self._listener.close()
        for client in self._threads:
            _disconnect(client)
        deadline = monotonic() + _CLOSE_SECONDS
        for client, thread in self._threads.items():
            thread.join(max(deadline - monotonic(), 0))
            client.close()

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._listener, selectors.EVENT_READ)
            selector.register(self._wakeup, selectors.EVENT_READ)
            while not self._closing.is_set():
                selector.select()
                try:
                    client, address = self._listener.accept()
                except BlockingIOError:
                    self._wakeup.clear()
                except OSError:  # such as running out of file descriptors
                    self._closing.wait(_RETRY_SECONDS)
                else:
                    self._admit(client, address)

    def _admit(self, client: socket.socket, address: Any) -> None:
        for other in [other for other, thread in self._threads.items() if not thread.is_alive()]:
            del self._threads[other]
            other.close()
        for other in list(self._threads)[: 1 - MAX_CONNECTIONS]:
            _disconnect(other)
        thread = None
        if len(self._threads) < _MAX_THREADS:
            thread = start_daemon(_log, self._serve, "jmsish-http-client", client, address)
        if thread is None:
            client.close()
        else:
            self._threads[client] = thread

    def _serve(self, client: socket.socket, address: Any) -> None:
        try:
            with suppress(OSError):  # the client has gone, or was displaced
                _Handler(client, address, self._routes)
        finally:
            _disconnect(client)


def _disconnect(client: socket.socket) -> None:
    """End a connection, which wakes its thread, without closing the socket."""
    with suppress(OSError):
        client.shutdown(socket.SHUT_RDWR)


class _HeaderReader:
    """Reads lines up to ``MAX_HEADER_BYTES`` in total."""

    def __init__(self, stream: BufferedIOBase) -> None:
        self._stream = stream
        self._remaining = MAX_HEADER_BYTES

    def readline(self, limit: int) -> bytes:
        line = self._stream.readline(min(limit, self._remaining + 1))
        self._remaining -= len(line)
        if self._remaining < 0:
            raise HTTPException(f"the headers exceed {MAX_HEADER_BYTES} bytes")  # `parse_request` answers with 431
        return line


class _Handler(BaseHTTPRequestHandler):
    timeout = _SOCKET_TIMEOUT

    def __init__(self, client: socket.socket, address: Any, routes: Routes) -> None:
        self._routes = routes
        super().__init__(client, address, None)  # type: ignore[arg-type]  # handles the request; needs no server

    def parse_request(self) -> bool:
        stream = self.rfile
        self.rfile = _HeaderReader(stream)  # type: ignore[assignment]  # only `readline` is used
        try:
            return super().parse_request()
        finally:
            self.rfile = stream

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Answer, and discard the rest of the request. Unread input would cause a reset, which can lose the answer."""
        super().send_error(code, message, explain)
        self.connection.shutdown(socket.SHUT_WR)
        self.connection.settimeout(_DRAIN_SECONDS)
        deadline = monotonic() + _DRAIN_SECONDS
        while self.connection.recv(1 << 16) and monotonic() < deadline:
            pass

    def do_GET(self) -> None:
        response = self._build_response()
        self.send_response(response.status)
        if _GZIP.search(",".join(self.headers.get_all("Accept-Encoding", ()))):
            response = response._replace(body=gzip.compress(response.body, compresslevel=1))
            self.send_header("Content-Encoding", "gzip")
        self.send_header("Vary", "Accept-Encoding")
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(response.body)

    do_HEAD = do_GET

    def _build_response(self) -> Response:
        path = self.path.partition("?")[0]
        route = self._routes.get(path)
        if route is None:
            return Response(HTTPStatus.NOT_FOUND, f"not found; use {', '.join(self._routes)}\n".encode())
        try:
            return route()
        except Exception:
            log_exception(_log, "cannot serve %s", path)
            return Response(HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error; see the log\n")

    def version_string(self) -> str:
        return "jmsish"

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing: probes arrive every few seconds."""
