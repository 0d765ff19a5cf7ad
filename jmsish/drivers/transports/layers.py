"""A common sans-I/O interface for the layers between a socket and AMQP: TLS, WebSocket, or both."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from jmsish.drivers.transports.tls import TlsCodec, TlsFailure
from jmsish.drivers.transports.websocket import WebSocketCodec, WebSocketFailure

LAYER_FAILURES = (TlsFailure, WebSocketFailure)


def describe_failure(failure: Exception) -> str:
    """Prefix a failure's text with the name of its layer."""
    return f"{'TLS' if isinstance(failure, TlsFailure) else 'WebSocket'}: {failure}"


class Layer(Protocol):
    """Converts between socket bytes and AMQP bytes.

    ``receive`` decodes input and ``send`` encodes output. After any call, write the result of ``take`` to the
    socket. Methods raise one of ``LAYER_FAILURES``.
    """

    @property
    def established(self) -> bool:
        """Whether the handshake is complete."""

    @property
    def ended(self) -> bool:
        """Whether the peer has closed the layer. Its socket may still be open."""

    @property
    def unread(self) -> bool:
        """Whether buffered input remains, which ``receive(b"")`` will decode."""

    @property
    def has_output(self) -> bool: ...

    def start(self) -> None:
        """Start the handshake. Only the connecting side needs to call this."""

    def receive(self, data: bytes) -> bytes: ...

    def send(self, data: bytes) -> None: ...

    def take(self) -> bytes: ...

    def close(self) -> None:
        """Queue the TLS or WebSocket closing message, without waiting for the peer's reply."""

    @property
    def is_secure(self) -> bool:
        """Whether the layer includes TLS."""

    def peer_certificate(self) -> Mapping[str, Any] | None:
        """Return the peer's verified certificate, if it presented one."""


class SecureWebSocket:
    """WebSocket over TLS."""

    def __init__(self, lower: TlsCodec, upper: WebSocketCodec) -> None:
        self._lower = lower
        self._upper = upper
        self._tls_established = False

    @property
    def tls_established(self) -> bool:
        return self._tls_established

    @property
    def established(self) -> bool:
        return self._upper.established

    @property
    def ended(self) -> bool:
        return self._upper.ended or (self._lower.ended and not self._upper.unread)

    @property
    def unread(self) -> bool:
        return self._upper.unread

    @property
    def has_output(self) -> bool:
        return self._upper.has_output or self._lower.has_output

    def start(self) -> None:
        self._lower.start()

    def receive(self, data: bytes) -> bytes:
        plain = self._lower.receive(data) if data else b""
        if not self._tls_established and self._lower.established:
            self._tls_established = True
            self._upper.start()
        return self._upper.receive(plain) if plain or self.unread else b""

    def send(self, data: bytes) -> None:
        self._upper.send(data)

    def take(self) -> bytes:
        if self._tls_established:
            data = self._upper.take()
            if data:
                self._lower.send(data)
        return self._lower.take()

    def close(self) -> None:
        if self._tls_established:
            self._upper.close()
            close_frame = self._upper.take()
            if close_frame:
                self._lower.send(close_frame)
        self._lower.close()

    @property
    def is_secure(self) -> bool:
        return self._lower.is_secure

    def peer_certificate(self) -> Mapping[str, Any] | None:
        return self._lower.peer_certificate()


def combine_layers(tls: TlsCodec | None, websocket: WebSocketCodec | None) -> Layer | None:
    """Combine the given codecs into one layer, or return None if there are none."""
    if tls is not None and websocket is not None:
        return SecureWebSocket(tls, websocket)
    return websocket if tls is None else tls


def handshake_error_type(layer: Layer) -> type[TlsFailure] | type[WebSocketFailure]:
    """Return the exception class for a failure at the current handshake stage."""
    if isinstance(layer, SecureWebSocket):
        return WebSocketFailure if layer.tls_established else TlsFailure
    return TlsFailure if isinstance(layer, TlsCodec) else WebSocketFailure


def handshake_stage(layer: Layer) -> str:
    """Name the handshake in progress."""
    return "TLS" if handshake_error_type(layer) is TlsFailure else "WebSocket"


def layer_name(layer: Layer) -> str:
    if isinstance(layer, SecureWebSocket):
        return "WebSocket over TLS"
    return "TLS" if isinstance(layer, TlsCodec) else "WebSocket"
