"""Parse a connection URL into a ``ConnectionTarget``, keeping credentials out of error messages."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from jmsish.options.connection import CONNECTION_FIELDS, CREDENTIALS, TLS_OPTIONS, ConnectionOptions, make_options
from jmsish.options.failover import FAILOVER_FIELDS, FailoverOptions
from jmsish.options.keywords import Password
from jmsish.options.parameters import read_parameter
from jmsish.options.suggestions import closest_name
from jmsish.options.validators import INVALID_HOST_CHARACTER, PicklableFields, check_host_length
from jmsish.profiles.shared_access import is_connection_string, read_connection_string

_DEFAULT_PORTS = {"amqp": 5672, "amqps": 5671, "amqpws": 80, "amqpwss": 443}
_SCHEMES = ("vm", *_DEFAULT_PORTS, "failover")
_SECURE_SCHEMES = ("amqps", "amqpwss")
_SCHEME_ALIASES = {"ws": "amqpws", "wss": "amqpwss", "amqp+nio": "amqp", "amqp+ssl": "amqps", "amqp+nio+ssl": "amqps"}
# URLs with these schemes usually point to a port of another protocol, so they are rejected with a suggestion.
_SCHEME_HINTS = {"tcp": "amqp", "ssl": "amqps", "tls": "amqps", "sb": "amqps"}

# SASL uses control characters as field separators, and UTF-8 cannot encode a surrogate.
_FORBIDDEN = {"username": re.compile(r"[\x00-\x1f\x7f\ud800-\udfff]"), "password": re.compile(r"[\x00\ud800-\udfff]")}

_PLAIN_USERINFO = re.compile(r"((?:^[\w+]+|(?:^failover:\(?|,)\s*amqp\w*)://)[^/?#@,;()\s]*@")
_SECRET_MARKER = re.compile(r"@|(?:password|passwd|pass|pwd|secret|token|key|signature|sig|proxy)\s*=|httpHeader", re.I)
_OPTION_NAME = re.compile(r"(?:jms|amqp|transport|failover|proxy|sasl|provider|discovery)\.[\w.-]+")
# An option value may contain commas, so split only before a scheme or a connection string.
_URL_SEPARATOR = re.compile(r",(?=\s*(?:[a-z][\w+.-]*://|Endpoint=))", re.I)
_NEXT_URL = re.compile(rf"[;,]\s*(?:{'|'.join(map(re.escape, (*_SCHEMES, *_SCHEME_ALIASES)))})://", re.I)
# A password may contain a separator too, so it takes a whole address before one to make a list.
_URL_LIST = re.compile(rf"(?:^[\w+]+://|@)(?:\[[:.%\w]+\]|[\w.-]+)(?::\d+)?(?:/[^@;,\s]*)?\s*{_NEXT_URL.pattern}", re.I)
_MAX_URL_LENGTH = 262_144  # leaves room for a token in each URL of a failover list
_LIST_ADVICE = "it lists several brokers; use failover:(amqp://a,amqp://b), with commas"


@dataclass(frozen=True, kw_only=True)
class ConnectionTarget(PicklableFields):
    """A parsed connection URL: the broker address, credentials and options."""

    scheme: str
    """``"vm"``, ``"amqp"``, ``"amqps"``, ``"amqpws"``, ``"amqpwss"`` or ``"failover"``."""
    host: str | None = None
    """The host, without brackets; ``None`` for ``vm`` and ``failover``."""
    port: int | None = None
    """The port. It defaults to 5672 for amqp, 5671 for amqps, 80 for amqpws and 443 for amqpwss."""
    path: str = "/"
    """The HTTP path of a WebSocket endpoint."""
    name: str | None = None
    """The name of the embedded broker, for ``vm``."""
    username: str | None = None
    """The user name for authentication."""
    password: Password | None = field(default=None, repr=False)
    """The password, or a function that returns it. It is left out of the repr."""
    client_id: str | None = None
    """The JMS client ID."""
    options: ConnectionOptions = field(default_factory=ConnectionOptions)
    """The options from the URL and the keyword arguments."""
    failover: FailoverOptions | None = None
    """The reconnection options of a ``failover`` URL."""
    targets: tuple[ConnectionTarget, ...] = ()
    """The brokers of a ``failover`` URL, in order."""

    def __post_init__(self) -> None:
        for name, forbidden in _FORBIDDEN.items():
            value = getattr(self, name)
            if value is None or (name == "password" and callable(value)):
                continue
            if not isinstance(value, str):
                raise TypeError(f"{name} must be a str, not {type(value).__name__}")
            if forbidden.search(value):
                raise ValueError(f"the {name} contains a control character or an unpaired surrogate")

    @property
    def alternatives(self) -> tuple[ConnectionTarget, ...]:
        """The brokers to try: those of a ``failover`` URL, or just this one."""
        return self.targets or (self,)

    def at(self, host: str, port: int | None = None, scheme: str | None = None) -> ConnectionTarget:
        """Return a copy with another address, such as one that a broker advertised.

        Args:
            host: The new host.
            port: The new port. None uses the scheme's default.
            scheme: The new scheme. None keeps the current one, except that ``vm`` becomes ``amqp``.
        """
        scheme = scheme or ("amqp" if self.scheme == "vm" else self.scheme)
        port = _DEFAULT_PORTS[scheme] if port is None else port
        return dataclasses.replace(self, scheme=scheme, host=host, port=port, name=None)

    @property
    def peer(self) -> str:
        """The broker's address for error messages: ``host:port`` or ``vm://name``."""
        return f"vm://{self.name}" if self.scheme == "vm" else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The URL without credentials or options, which is safe to log."""
        if self.scheme == "vm":
            return f"vm://{self.name}"
        if self.targets:
            return f"failover:({','.join(target.url for target in self.targets)})"
        host = f"[{self.host}]" if self.host and ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}{self.path if self.is_websocket and self.path != '/' else ''}"

    @property
    def is_websocket(self) -> bool:
        """Whether the connection uses WebSocket."""
        return self.scheme in ("amqpws", "amqpwss")

    @property
    def is_secure(self) -> bool:
        """Whether the connection uses TLS."""
        return self.scheme in _SECURE_SCHEMES


def parse_url(
    url: str,
    *,
    username: str | None = None,
    password: Password | None = None,
    client_id: str | None = None,
    **options: Any,
) -> ConnectionTarget:
    """Parse a connection URL or an Azure Service Bus connection string.

    ::

        vm://NAME                                     an embedded broker in this process
        amqp://[user:password@]host[:port][/vhost]    TCP
        amqps://[user:password@]host[:port][/vhost]   TLS; also amqp+ssl://
        amqpws://[user:password@]host[:port][/path]   WebSocket; also ws://
        amqpwss://[user:password@]host[:port][/path]  WebSocket over TLS; also wss://
        failover:(URL,URL,...)[?options]              reconnects; the parentheses are optional

    Keyword arguments override the URL. In a failover list, a broker's own options override the shared ones. A path
    that selects a virtual host must agree with any ``vhost`` option.

    Args:
        url: The URL. Percent-encode special characters in credentials and option values.
        username: The user name.
        password: The password, or a function that returns it for each connection attempt.
        client_id: The JMS client ID.
        **options: Fields of :class:`ConnectionOptions` and, for a failover URL, :class:`FailoverOptions`.

    Returns:
        The address, credentials and options.

    Raises:
        ValueError: The URL or an option is invalid. The error does not include credentials.
        TypeError: An argument has the wrong type.
    """
    if not isinstance(url, str):
        raise TypeError(f"a URL must be a str such as 'amqp://host' or broker.url, not {type(url).__name__}")
    if len(url) > _MAX_URL_LENGTH:
        raise ValueError(f"the URL is {len(url)} characters long: the limit is {_MAX_URL_LENGTH}")
    # After a query, a trailing space could belong to a password.
    url = url.removeprefix("\ufeff").lstrip().rstrip("\r\n" if "?" in url else None)
    reconnect = _take(options, FAILOVER_FIELDS)
    if options:
        make_options(options)
    credentials = {"username": username, "password": password, "client_id": client_id}
    parser = _Parser(url, {name: value for name, value in credentials.items() if value is not None} | options)
    if url.lower().startswith("failover:"):
        target = parser.parse_failover(url, reconnect)
    else:
        target = parser.parse_broker(url, reconnect)
    if not any(broker.is_secure for broker in target.alternatives):
        for broker in (target, *target.targets):
            parser.reject_tls_options(vars(broker.options), url)
    return target


def _take(values: dict[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """Remove the named entries from ``values`` and return them."""
    return {name: values.pop(name) for name in names if name in values}


class _Parser:
    """Parses one URL and decides how much of it an error may quote.

    An unescaped password can contain any delimiter, so its pieces can end up in the host, the path or the query. Unless
    every credential is a plainly delimited ``user:password@``, errors quote no address and no value.
    """

    def __init__(self, url: str, keywords: Mapping[str, Any]) -> None:
        self._keywords = keywords
        self._hide = _SECRET_MARKER.search(unquote(_PLAIN_USERINFO.sub(r"\1", url))) is not None

    def _error(self, url: str, problem: str) -> ValueError:
        address = url.partition("?")[0]
        if self._hide or not re.match(r"(?:failover:\(?)?[\w+.-]+://|[\w.-]+:\d{1,5}$|$", address):
            return ValueError(f"invalid URL (not shown, because it may contain credentials): {problem}")
        address = _PLAIN_USERINFO.sub(r"\1…@", address)
        # If the "@host" part was forgotten, the password is where the port should be.
        address = re.sub(r"(//(?:\[[^\]]*\]|[^/:,@\[\]]*)):(?!\d{1,5}(?:[/,)]|$)).+", r"\1:…", address, flags=re.S)
        return ValueError(f"invalid URL {address!r}: {problem}")

    def parse_failover(self, url: str, reconnect: Mapping[str, Any]) -> ConnectionTarget:
        brokers, query = url.partition(":")[2].removeprefix("//").lstrip(), ""
        if match := re.fullmatch(r"\((.*)\)(?:\?(.*))?", brokers, re.S):
            brokers, query = match[1], match[2] or ""
        elif not brokers or brokers.startswith("("):
            raise self._error(url, "expected the form failover:(amqp://a,amqp://b)")
        elif not _URL_SEPARATOR.search(brokers.partition("?")[2]):
            # Without parentheses, a single query at the end applies to all brokers.
            brokers, _, query = brokers.partition("?")
        shared = self._parse_query(url, query)
        failover = FailoverOptions(**{**_take(shared, FAILOVER_FIELDS), **reconnect})
        targets = tuple(self.parse_broker(part.strip(), shared) for part in _URL_SEPARATOR.split(brokers))
        values = {**shared, **self._keywords}
        credentials = _take(values, CREDENTIALS)
        return ConnectionTarget(
            scheme="failover", **credentials, options=ConnectionOptions(**values), failover=failover, targets=targets
        )

    def parse_broker(self, url: str, shared: Mapping[str, Any]) -> ConnectionTarget:
        values = dict(shared)
        if is_connection_string(url):
            parsed = read_connection_string(url)
            url = parsed.url
            values.update(parsed.options, username=parsed.key_name, password=parsed.key)
        address, _, query = url.partition("?")
        scheme = self._parse_scheme(address)
        if _URL_LIST.search(address):
            raise self._error(url, f"{_LIST_ADVICE}; in a password, write ; as %3B and , as %2C")
        userinfo, has_userinfo, location = address.partition("://")[2].rpartition("@")
        authority, _, path = location.partition("/")
        endpoint = self._parse_authority(url, scheme, authority)
        if "#" in location:
            raise self._error(url, "it has a path or host with a fragment; write # as %23")
        if path and scheme == "vm":
            raise self._error(url, "it has a path; on vm://, select a virtual host with ?amqp.vhost=NAME")
        if not re.fullmatch(r"[!-~]*", path):
            raise self._error(url, "the path has a character that must be written as %XX")
        own_options = self._parse_broker_query(url, query)
        if scheme not in _SECURE_SCHEMES:
            self.reject_tls_options(own_options, url)
        values.update(own_options)
        if has_userinfo:
            username, has_password, password = userinfo.partition(":")
            if re.search(r";password=|^Endpoint=", username, re.I):
                raise self._error(url, "expected credentials as user:password@host, or a connection string on its own")
            values["username"] = self._unquote(url, username)
            if has_password:
                values["password"] = self._unquote(url, password)
        values.update(self._keywords)
        if path and not scheme.startswith("amqpws"):
            values["vhost"] = self._parse_vhost(url, path, values.get("vhost"))
            path = ""
        if misplaced := _take(values, FAILOVER_FIELDS):
            raise self._error(url, f"{min(misplaced)} requires a failover URL: failover:(amqp://host)?options")
        credentials = _take(values, CREDENTIALS)
        return ConnectionTarget(
            scheme=scheme, path=f"/{path}", **endpoint, **credentials, options=ConnectionOptions(**values)
        )

    def _parse_vhost(self, url: str, path: str, option: object) -> object:
        """Return the virtual host that a path names, as in RabbitMQ's URLs. ``path`` lacks its first slash."""
        # These characters show a mistyped list or query, or a queue's address. A name may begin with a slash.
        if re.search("[/,;&=]", path.removeprefix("/")):
            advice = "start options with ?, and within the name write any of / , ; & = as %XX"
            raise self._error(url, f"the path must be the name of one virtual host; {advice}")
        name = self._unquote(url, path)
        if option is None:
            return name
        if option not in (name, f"vhost:{name}"):  # The second form says that the broker is RabbitMQ.
            value = "" if self._hide else f"={option!r}"
            raise self._error(url, f"the path selects a virtual host, and contradicts vhost{value}; remove one of them")
        return option

    def reject_tls_options(self, values: Mapping[str, Any], url: str) -> None:
        """Fail if TLS options are set for a plain connection, which the user would wrongly believe to be secure."""
        for name in TLS_OPTIONS:
            if name in values and values[name] != CONNECTION_FIELDS[name].default:
                raise self._error(url, f"{name} requires TLS: use amqps:// or amqpwss://")

    def _parse_scheme(self, address: str) -> str:
        scheme, separator, _ = address.lower().partition("://")
        if scheme.startswith(('"', "'", "<", "`")):
            raise self._error(address, f"it starts with {scheme[0]}; remove the quotes or brackets around it")
        if scheme.startswith(("failover", "discovery:", "(")):
            raise self._error(address, "list all brokers in a single failover:(amqp://a,amqp://b)")
        if not separator:
            raise self._error(address, "expected a form such as amqp://host:port or vm://name")
        scheme = _SCHEME_ALIASES.get(scheme, scheme)
        if scheme not in _SCHEMES:
            suggestion = _SCHEME_HINTS.get(scheme) or closest_name(scheme, _SCHEMES)
            hint = f": did you mean {suggestion!r}?" if suggestion else ""
            if scheme in ("http", "https"):
                hint = ": instead of a management console's address, use the broker's AMQP port, as in amqp://host:5672"
            raise self._error(address, f"unknown scheme{hint} (known: {', '.join(_SCHEMES)})")
        return scheme

    def _parse_authority(self, url: str, scheme: str, authority: str) -> dict[str, Any]:
        if scheme == "vm":
            if not authority:
                raise self._error(url, "it does not name an embedded broker")
            return {"name": unquote(authority)}
        if INVALID_HOST_CHARACTER.search(authority) or "=" in authority:
            raise self._error(url, "invalid host name; for several brokers, use failover:(amqp://a,amqp://b)")
        match = re.fullmatch(r"(?:\[(?P<ipv6>[:.%\w]+)\]|(?P<host>[^:\[\]]*))(?::(?P<port>[^:]*))?", authority)
        if match is None:
            raise self._error(url, "an IPv6 address must be in brackets, as in amqp://[::1]:5672")
        host, port = match["ipv6"] or match["host"], match["port"]
        if not host:
            raise self._error(url, "the host is missing")
        check_host_length("the URL's host name", host)
        if port is None:
            return {"host": host, "port": _DEFAULT_PORTS[scheme]}
        if not (port.isascii() and port.isdigit() and 0 < int(port) <= 0xFFFF):
            hint = "; in a password, write ? as %3F" if "@" in url.partition("?")[2] else ""
            raise self._error(url, f"the port must be a number from 1 to 65535{hint}")
        return {"host": host, "port": int(port)}

    def _parse_broker_query(self, url: str, query: str) -> dict[str, Any]:
        if not _NEXT_URL.search(query):
            return self._parse_query(url, query)
        # A text option may contain a URL. Any other option's error would quote the next URL, with its password.
        with suppress(ValueError):
            return self._parse_query(url, query)
        raise self._error(url, _LIST_ADVICE)

    def _parse_query(self, url: str, query: str) -> dict[str, Any]:
        values: dict[str, Any] = {}
        for parameter in filter(None, query.split("&")):
            name, has_value, text = parameter.partition("=")
            name = unquote(name).removeprefix("failover.nested.")
            if (self._hide or not has_value) and not _OPTION_NAME.fullmatch(name):
                raise self._error(
                    url,
                    "unknown option: expected a form such as jms.username=NAME; "
                    "in a password, write ? as %3F and & as %26",
                )
            if not has_value:
                raise self._error(url, f"the option {name!r} has no value")
            if re.search(rf"[?;]{_OPTION_NAME.pattern}=", text):
                raise self._error(url, "separate options with &; in a value, write ? as %3F and ; as %3B")
            values.update(read_parameter(name, self._unquote(url, text), hide_value=self._hide))
        return values

    def _unquote(self, url: str, text: str) -> str:
        with suppress(UnicodeDecodeError):  # The error holds the text, which may be secret, so do not chain it.
            return unquote(text, errors="strict")
        raise self._error(url, "a %XX sequence is not valid UTF-8; write a literal % as %25")
