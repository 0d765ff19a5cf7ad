"""The ``proxy`` option: the address of an HTTP proxy, and the parser of its URL."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote, urlsplit

from jmsish.options.validators import INVALID_HOST_CHARACTER, SURROGATE, PicklableFields, Validator, check_host_length


@dataclass(frozen=True)
class Proxy(PicklableFields):
    """The address and credentials of an HTTP proxy. An empty ``host`` means a direct connection."""

    host: str
    port: int = 0
    username: str | None = None
    password: str | None = field(default=None, repr=False)


def read_proxy(name: str, url: str) -> Proxy:
    """Parse a proxy URL.

    Args:
        name: The option or environment variable that supplied the URL, for error messages.
        url: ``http://[user:password@]host:port``, or an empty string for a direct connection.

    Raises:
        ValueError: The URL is invalid. The error does not quote it, because it may contain a password.
    """
    if not url:
        return Proxy("")
    requirement = f"{name} must be an HTTP proxy of the form http://host:port"
    address = None
    with suppress(ValueError):  # Do not chain urlsplit's error: it quotes the port, which may be a misplaced password.
        parts = urlsplit(url if "://" in url else f"http://{url}")
        address = parts.hostname, parts.port
    if address is None:
        raise ValueError(f"{requirement}, with a port from 1 to 65535 and any IPv6 address in brackets")
    host, port = address
    check_host_length(f"the host name of {name}", host)
    if parts.scheme != "http":
        raise ValueError(f"{requirement}; the scheme {parts.scheme!r} is not supported")
    if (
        not host
        or INVALID_HOST_CHARACTER.search(host)
        or port == 0
        or parts.path.strip("/")
        or parts.query
        or "@" in parts.fragment
    ):
        raise ValueError(requirement)
    user, secret = (None if text is None else unquote(text) for text in (parts.username, parts.password))
    if SURROGATE.search(f"{user}{secret}"):
        raise ValueError(f"{name} contains an unpaired surrogate in its user name or password")
    return Proxy(host, port or 80, user, secret)


def _check_proxy(name: str, value: Any) -> Proxy | None:
    if isinstance(value, str):
        return read_proxy(name, value)
    if value is not None and not isinstance(value, Proxy):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    return value


PROXY = Validator(_check_proxy)
