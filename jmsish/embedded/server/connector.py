"""Outbound connections from a router to other routers and brokers."""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Protocol
from urllib.parse import unquote, urlsplit

from jmsish._util.time import monotonic
from jmsish.drivers.interfaces import ServerConnection
from jmsish.drivers.threads import log_exception
from jmsish.drivers.transports.layers import Layer, combine_layers, describe_failure
from jmsish.drivers.transports.tcp import address_text, connect_socket
from jmsish.drivers.transports.tls import TlsCodec
from jmsish.embedded.server.bridge import connect_drivers
from jmsish.embedded.server.connection import HANDSHAKE_TIMEOUT, SocketOutlet
from jmsish.embedded.server.driver import BrokerDriver, find_driver
from jmsish.embedded.server.listener import SocketReactor
from jmsish.errors import ConnectionLostError, IllegalStateError, JMSError

_log = logging.getLogger("jmsish.broker")

PORTS = {"amqp": 5672, "amqps": 5671}

# Seconds allowed for one TCP connect attempt.
CONNECT_TIMEOUT = 5.0


class ConnectListener(Protocol):
    """Receives the result of a connect attempt, under the broker lock."""

    def on_connected(self, peer: str) -> ServerConnection | None:
        """Create the AMQP connection for the new transport, or return None if it is no longer needed."""

    def failed(self, reason: str) -> None:
        """Handle a failed attempt."""


class ConnectRequest(Protocol):
    """A request for an outbound connection."""

    @property
    def connector(self) -> ConnectListener:
        """The listener to notify when the attempt succeeds or fails."""

    @property
    def url(self) -> str:
        """An ``amqp``, ``amqps`` or ``vm`` URL."""


class OutboundOutlet(SocketOutlet):
    """A socket connection initiated by this broker."""

    __slots__ = ("_reason", "_listener")

    def __init__(
        self,
        reactor: SocketReactor,
        connected: socket.socket,
        peer: str,
        layer: Layer | None,
        listener: ConnectListener,
    ) -> None:
        super().__init__(reactor, connected, peer, layer)
        self._listener = listener
        self._reason = " closed the connection during the handshake"

    def start(self) -> None:
        self._watch()
        if self._layer is None:
            self._open()
        else:
            self._layer.start()
            self.flush()
            self._reactor.call_later(HANDSHAKE_TIMEOUT, self._on_handshake_timeout)

    def _on_handshake_timeout(self) -> None:
        if self._entry is None:
            self._reason = f" did not finish the TLS handshake within {HANDSHAKE_TIMEOUT:g} s"
            self.close()

    def _layer_failed(self, failure: Exception) -> None:
        super()._layer_failed(failure)
        self._reason = f": {describe_failure(failure)}"

    def _open(self) -> None:
        self._entry = self._reactor.driver.adopt(self, lambda: self._listener.on_connected(self.peer), self.resume)
        if self._entry is None:
            self.close()

    def close(self) -> None:
        was_closed = self._closed
        super().close()
        if not was_closed and self._entry is None:
            self._reactor.driver.call(lambda: self._listener.failed(f"{self.peer}{self._reason}"))


class Dialer:
    """Opens outbound connections for one driver. Blocks, so it runs in the worker pool."""

    def __init__(
        self, driver: BrokerDriver, reactor: Callable[[], SocketReactor], ssl_context: ssl.SSLContext | None = None
    ) -> None:
        self._driver = driver
        self._reactor = reactor
        self._ssl_context = ssl_context

    def dial(self, request: ConnectRequest) -> None:
        """Make one attempt and report the result to the requester."""
        try:
            self._connect(request)
        except Exception as error:
            if not isinstance(error, (OSError, JMSError)):
                log_exception(_log, "internal error while connecting to another router")
            reason = str(error) or type(error).__name__
            self._driver.call(lambda: request.connector.failed(reason))

    def _connect(self, request: ConnectRequest) -> None:
        url = urlsplit(request.url)
        if url.scheme == "vm":
            name = unquote(url.netloc.rpartition("@")[2])  # the name is displayed, so strip any credentials
            connect_drivers(self._driver, lambda: request.connector.on_connected(f"vm://{name}"), find_driver(name))
            return
        host, port = url.hostname or "localhost", url.port or PORTS[url.scheme]
        peer = address_text(host, port)
        try:
            connected = connect_socket(host, port, monotonic() + CONNECT_TIMEOUT)
        except (OSError, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or str(error) or "timed out"
            raise ConnectionLostError(f"cannot connect to {peer}: {reason}") from error
        try:
            self._register(request, connected, peer, host if url.scheme == "amqps" else None)
        except BaseException:
            connected.close()
            raise

    def _register(self, request: ConnectRequest, connected: socket.socket, peer: str, tls_hostname: str | None) -> None:
        connected.setblocking(False)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        layer = None
        if tls_hostname is not None:
            context = self._ssl_context or ssl.create_default_context()
            layer = combine_layers(TlsCodec(context, server_hostname=tls_hostname), None)
        reactor = self._reactor()
        if reactor.driver is not self._driver:
            raise IllegalStateError(f"the broker {self._driver.name!r} was restarted while connecting")
        outlet = OutboundOutlet(reactor, connected, peer, layer, request.connector)
        reactor.post(partial(reactor.serve, outlet))
