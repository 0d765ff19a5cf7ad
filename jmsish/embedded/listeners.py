"""Validates listener arguments and builds the TLS and WebSocket layers, before any socket is opened."""

from __future__ import annotations

import inspect
import socket
import ssl
from collections.abc import Callable, Sequence
from functools import partial

from jmsish.broker.config.listeners import PROTOCOLS, check_origin, check_pem_path
from jmsish.drivers.transports.tcp import address_text, is_loopback
from jmsish.drivers.transports.tls import ServerCertificates
from jmsish.drivers.transports.websocket import ServerWebSocket
from jmsish.options.validators import check_host_length

Tls = ssl.SSLContext | ServerCertificates | None


def websocket_factory(protocol: object, origins: object) -> Callable[[], ServerWebSocket] | None:
    """Return a factory for each client's WebSocket layer, or None for plain AMQP."""
    if protocol not in PROTOCOLS:
        raise ValueError(f"protocol must be one of {', '.join(PROTOCOLS)}, not {protocol!r}")
    if (
        isinstance(origins, str)
        or not isinstance(origins, Sequence)
        or not all(isinstance(item, str) for item in origins)
    ):
        raise TypeError(f"origins must be a list of strings, not {origins!r}")
    if protocol == "amqp":
        if origins:
            raise ValueError("origins requires protocol 'ws'")
        return None
    for origin in origins:
        check_origin(origin)
    factory = partial(ServerWebSocket, tuple(origins))
    factory()  # report a missing library now, not when the first client connects
    return factory


def check_authenticator(authenticator: object) -> None:
    """Raise TypeError unless the authenticator is a synchronous callable."""
    if not callable(authenticator):
        raise TypeError(f"authenticator must be a callable, not {type(authenticator).__name__}")
    if inspect.iscoroutinefunction(authenticator) or inspect.iscoroutinefunction(type(authenticator).__call__):
        raise TypeError("authenticator must be a plain function, not async: it runs in a separate thread")


def check_listen(host: object, port: object) -> None:
    """Raise TypeError or ValueError for an invalid host or port."""
    if not isinstance(host, str):
        raise TypeError(f"host must be a str, not {type(host).__name__}")
    check_host_length("host", host)
    if isinstance(port, bool) or not isinstance(port, int):
        raise TypeError(f"port must be an int, not {type(port).__name__}")
    if not 0 <= port <= 65535:
        raise ValueError(f"port must be from 0 to 65535, not {port}")


def create_tls(
    ssl_context: object,
    certificate: str | None,
    key: str | None,
    key_password: str | None,
    client_ca: str | None,
    require_client_certificate: bool,
    protocol: str,
) -> Tls:
    """Return ``ssl_context`` if given, else a `ServerCertificates` for the certificate files, or None for no TLS."""
    check_pem_path("certificate", certificate)
    check_pem_path("key", key)
    if ssl_context is not None and not isinstance(ssl_context, ssl.SSLContext):
        raise TypeError(f"ssl_context must be an ssl.SSLContext, not {type(ssl_context).__name__}")
    has_file_options = key or key_password or client_ca or require_client_certificate
    if ssl_context is not None:
        if certificate is not None or has_file_options:
            raise ValueError("ssl_context and certificate arguments are both given: use one or the other")
        return ssl_context
    if certificate is None:
        if has_file_options:
            raise ValueError(
                "key, key_password, client_ca and require_client_certificate require certificate: "
                "pass the server's certificate file too"
            )
        return None
    return ServerCertificates(
        certificate,
        key,
        key_password=key_password,
        client_ca=client_ca,
        require_client_certificate=require_client_certificate,
        alpn=protocol == "amqp",
    )


def demands_certificate(tls: Tls) -> bool:
    """Return whether clients must present a certificate."""
    if isinstance(tls, ssl.SSLContext):
        return tls.verify_mode == ssl.CERT_REQUIRED
    return tls is not None and tls.requires_certificate


def check_exposure(host: str, port: int, tls: Tls, *, authenticates: bool) -> None:
    """Raise ValueError if other machines could connect without TLS or without authentication."""
    missing = []
    if not (authenticates or demands_certificate(tls)):
        missing.append("no authentication (configure users, users_file, an authenticator or client certificates)")
    if tls is None:
        missing.append("no TLS (configure a certificate and key)")
    if missing and not _resolves_to_loopback(host, port):
        raise ValueError(
            f"listening on {address_text(host, port)} is refused: other machines can reach it, and there is "
            f"{' and '.join(missing)}; to listen anyway, pass allow_insecure=True (jmsish broker: "
            "--allow-insecure)"
        )


def _resolves_to_loopback(host: str, port: int) -> bool:
    if not host:
        return False
    if is_loopback(host):
        return True
    try:
        # Resolve as the bind does. Without this flag, glibc takes "*" for the loopback address.
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError, UnicodeError:
        return True  # Binding will fail with a more useful error.
    return all(is_loopback(str(address[0])) for *_, address in addresses)
