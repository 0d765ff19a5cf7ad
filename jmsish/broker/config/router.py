"""The sections of a router: ``[router]``, ``[[connectors]]``, ``[[link_routes]]`` and ``[addresses]``."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit

from jmsish.broker.config.reader import ConfigTable

MODES: Final = ("standalone", "interior", "edge")
ROLES: Final = ("normal", "inter-router", "edge")
SCHEMES: Final = ("amqp", "amqps", "vm")
ADDRESS_LIMIT: Final = 1024
"""Longest routed address, in bytes. It appears twice in an attach, which must fit in one frame."""
NAME_LIMIT: Final = 255
"""Longest connector name, in bytes."""
ID_LIMIT: Final = 127
"""Longest router id, in bytes. It must fit in the 512-byte open frame."""


@dataclass(frozen=True, slots=True)
class RouterConfig:
    """The ``[router]`` section."""

    id: str
    mode: str

    @property
    def is_router(self) -> bool:
        """Whether this broker is a router, which forwards messages instead of holding queues."""
        return self.mode != "standalone"


@dataclass(frozen=True, slots=True)
class ConnectorConfig:
    """An outgoing connection that the router keeps open."""

    url: str = field(repr=False)
    """May contain a user name and password."""
    role: str
    name: str


@dataclass(frozen=True, slots=True)
class LinkRouteConfig:
    """A rule that relays links whose address begins with ``prefix`` to the broker that ``connector`` leads to."""

    prefix: str
    connector: str


def read_router(config: ConfigTable) -> RouterConfig:
    """Parse the ``[router]`` section. Without it, the broker is standalone."""
    if "router" not in config:
        return RouterConfig("", "standalone")
    table = config.subtable("router")
    table.check_keys(("id", "mode"))
    mode = table.choice("mode", MODES, "standalone")
    router_id = table.string("id", "")
    if mode != "standalone" and not router_id and isinstance(table.get("id", ""), str):
        table.errors.add(f"{table.location} id is missing: mode {mode!r} requires a unique router id")
    error = router_id_error(router_id)
    if error is not None:
        table.report_invalid("id", error)
    return RouterConfig(router_id, mode)


def router_id_error(router_id: str) -> str | None:
    """Return the requirement that an id violates, or None. A slash is reserved to join an id and a connector name."""
    if len(router_id.encode("utf-8", "replace")) > ID_LIMIT:
        return f"a name of at most {ID_LIMIT} bytes"
    if not router_id.isprintable() or "/" in router_id:
        return "a name without control characters or slashes"
    return None


def read_connectors(config: ConfigTable, router: RouterConfig) -> tuple[ConnectorConfig, ...]:
    """Parse the ``[[connectors]]`` section."""
    connectors: dict[str, ConnectorConfig] = {}
    for number, table in enumerate(config.table_array("connectors"), 1):
        table.check_keys(("url", "role", "name"))
        role = table.choice("role", ROLES, "normal")
        url = table.string("url", "")
        name = table.string("name", f"connector-{number}")
        error = connector_error(url, role, router) if url else "url is missing: expected amqp://host:port"
        if error is not None:
            table.errors.add(f"{table.location} {error}")
        name_error = connector_name_error(name)
        if name_error is not None:
            table.errors.add(f"{table.location} {name_error}")
        if name in connectors:
            table.errors.add(f"{table.location} name {name!r} is already used by another connector")
        connectors[name] = ConnectorConfig(url, role, name)
    return tuple(connectors.values())


def connector_name_error(name: str) -> str | None:
    """Return why a connector name is invalid, or None. It is limited because link routes send it to other routers."""
    if not name or not name.isprintable():
        return f"name must be a non-empty string without control characters, not {name!r}"
    if len(name.encode("utf-8", "replace")) > NAME_LIMIT:
        return f"name must be at most {NAME_LIMIT} bytes, not {len(name.encode('utf-8', 'replace'))}"
    return None


def connector_error(url: str, role: str, router: RouterConfig) -> str | None:
    """Return why a connector's URL or role is invalid, or None."""
    if role not in ROLES:
        return f"role must be one of {', '.join(ROLES)}, not {role!r}"
    redacted = redact_url(url)
    try:
        parts = urlsplit(url)
        parts.port  # noqa: B018 - raises if the port is invalid
    except ValueError:  # not shown: it may quote a password that was mistaken for the port
        return f"url must have a port from 0 to 65535 and percent-encoded special characters, not {redacted!r}"
    if parts.scheme not in SCHEMES or not parts.netloc:
        return f"url must be a URL like amqp://host:port, amqps://host:port or vm://name, not {redacted!r}"
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        return f"url must not have a path or options: {redacted!r}"
    if not router.is_router:
        return "a connector requires a router: give [router] an id and a mode, interior or edge"
    if role == "inter-router" and router.mode != "interior":
        return "role 'inter-router' requires an interior router, but this is an edge router"
    if role == "edge" and router.mode != "edge":
        return "role 'edge' requires an edge router, but this is an interior router"
    return None


def redact_url(url: str) -> str:
    """Remove anything that could be a password, even from a malformed URL.

    That is the text before the last ``@``, the options, and a port that is not a number.
    """
    scheme = re.match(r"[A-Za-z0-9+.-]*:?//", url)
    redacted = (scheme[0] if scheme and "@" in url else "") + url.rpartition("@")[2]
    redacted = re.split(r"[?#]", redacted, maxsplit=1)[0]
    return re.sub(r"(//(?:\[[^\]]*\]|[^/:]+)):(?!\d{1,5}(?:/|$)).*", r"\1:…", redacted, flags=re.DOTALL)


def check_listener_role(table: ConfigTable, role: str, router: RouterConfig) -> None:
    """Record an error unless the router's mode allows a listener with the role."""
    if role != "normal" and router.mode != "interior":
        table.errors.add(f"{table.location} role {role!r} requires an interior router")


def read_link_routes(config: ConfigTable, connectors: tuple[ConnectorConfig, ...]) -> tuple[LinkRouteConfig, ...]:
    """Parse ``[[link_routes]]``. A route may name a connector that the application creates later."""
    by_name = {connector.name: connector for connector in connectors}
    routes: dict[str, LinkRouteConfig] = {}
    for table in config.table_array("link_routes"):
        table.check_keys(("prefix", "connector"))
        prefix, connector = table.string("prefix", ""), table.string("connector", "")
        if not prefix:
            table.errors.add(f"{table.location} prefix is missing: give the address prefix to route")
        elif len(prefix.encode("utf-8", "replace")) > ADDRESS_LIMIT:
            table.errors.add(f"{table.location} prefix must be at most {ADDRESS_LIMIT} bytes")
        elif prefix in routes:
            table.errors.add(f"{table.location} prefix {prefix!r} is already used by another link route")
        if not connector:
            table.errors.add(f"{table.location} connector is missing: name the connector to the broker")
        elif connector in by_name and by_name[connector].role != "normal":
            table.errors.add(
                f"{table.location} connector {connector!r} leads to a router: a link route requires role 'normal'"
            )
        routes.setdefault(prefix, LinkRouteConfig(prefix, connector))
    return tuple(routes.values())


def read_multicast(config: ConfigTable) -> tuple[str, ...]:
    """Parse the multicast prefixes of the ``[addresses]`` section."""
    table = config.subtable("addresses")
    table.check_keys(("multicast",))
    prefixes: tuple[str, ...] = table.strings("multicast")
    if "" in prefixes:
        table.errors.add(f"{table.location} multicast has an empty prefix, which would match every address")
    return prefixes
