"""The ``[[listeners]]`` section: the addresses on which the broker accepts connections."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, Final

from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.router import ROLES, RouterConfig, check_listener_role

TLS_KEYS: Final = ("certificate", "key", "key_password", "client_ca", "require_client_certificate")
LISTENER_KEYS: Final = ("host", "port", "role", "protocol", "origins", *TLS_KEYS, "allow_insecure")
PROTOCOLS: Final = ("amqp", "ws")


@dataclass(frozen=True, slots=True)
class ListenerConfig:
    """The settings of one listener. Paths are relative to the configuration file.

    Attributes:
        host: The address to bind.
        port: The TCP port; 0 picks a free one.
        protocol: ``"amqp"``, or ``"ws"`` for AMQP over WebSocket.
        origins: Web origins allowed to connect over WebSocket, besides the listener's own.
        certificate: PEM file with the server certificate. Setting it enables TLS.
        key: PEM file with the private key, if that is not in the certificate file.
        key_password: The password of an encrypted private key.
        client_ca: CA file used to verify client certificates.
        require_client_certificate: Reject clients without a valid certificate.
        allow_insecure: Allow a non-loopback address without TLS or without authentication.
        role: ``"normal"`` for clients; ``"inter-router"`` or ``"edge"`` for routers.
    """

    host: str = "127.0.0.1"
    port: int = 5672
    protocol: str = "amqp"
    origins: tuple[str, ...] = ()
    certificate: str | None = None
    key: str | None = None
    key_password: str | None = field(default=None, repr=False)
    client_ca: str | None = None
    require_client_certificate: bool = False
    allow_insecure: bool = False
    role: str = "normal"


_ORIGIN: Final = re.compile(r"\*|null|[a-z][a-z0-9+.-]*://[!-.0-@\[-~]+")


def check_pem_path(name: str, path: object) -> None:
    """Reject PEM text given instead of a path, because errors and logs show paths."""
    if "-----BEGIN" in str(path):
        raise ValueError(f"{name} must be the path of a PEM file, not its contents")


def check_origin(origin: str) -> None:
    """Raise ValueError for an origin that no browser would send (RFC 6454, 6.2)."""
    if not _ORIGIN.fullmatch(origin):
        raise ValueError(f"{origin!r} is not a valid origin: use lower case and no path, as in https://app.example")


def read_listeners(config: ConfigTable, router: RouterConfig) -> tuple[ListenerConfig, ...]:
    """Parse the ``[[listeners]]`` section."""
    return tuple(_read_listener(table, router) for table in config.table_array("listeners"))


def _read_listener(table: ConfigTable, router: RouterConfig) -> ListenerConfig:
    table.check_keys(LISTENER_KEYS)
    role = table.choice("role", ROLES, "normal")
    check_listener_role(table, role, router)
    host = table.string("host", "127.0.0.1")
    port = table.get("port", 5672)
    if isinstance(port, bool) or not isinstance(port, int) or not 0 <= port <= 65535:
        table.report_invalid("port", "a number from 0 to 65535")
        port = 5672
    protocol = table.choice("protocol", PROTOCOLS, "amqp")
    origins = table.strings("origins")
    if origins and protocol != "ws":
        table.errors.add(f"{table.location} origins requires protocol 'ws'")
    for origin in origins:
        with table.errors.collect(table.location):
            check_origin(origin)
    tls = _read_tls(table)
    return ListenerConfig(host, port, protocol, origins, **tls, allow_insecure=table.flag("allow_insecure"), role=role)


def _read_tls(table: ConfigTable) -> dict[str, Any]:
    values = {key: table.string(key) for key in ("certificate", "key", "key_password", "client_ca")}
    for key in ("certificate", "key"):
        with table.errors.collect(table.location):
            check_pem_path(key, values[key])
    values["require_client_certificate"] = table.flag("require_client_certificate")
    if values["certificate"] is None and any(values.values()):
        table.errors.add(f"{table.location}: {', '.join(TLS_KEYS[1:])} require certificate")
    elif values["require_client_certificate"] and values["client_ca"] is None:
        table.errors.add(f"{table.location} require_client_certificate needs client_ca")
    return values
