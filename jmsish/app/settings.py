"""Connection settings for workers and templates, with a finite default for every timeout."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Any

from jmsish.options import ConnectionOptions, OptionKeywords, parse_url
from jmsish.options.keywords import Password

_TIMEOUTS = ("connect_timeout", "request_timeout", "send_timeout", "close_timeout")


class ConnectKeywords(OptionKeywords, total=False):
    """The credentials and options that ``connect`` accepts."""

    username: str | None
    password: Password | None
    client_id: str | None
    ssl_context: ssl.SSLContext | None


class ConnectionSettings:
    """Validated arguments for ``connect``. ``timeout`` replaces each timeout that was left at its default."""

    def __init__(self, url: str, timeout: float, keywords: Mapping[str, Any]) -> None:
        self.url = url
        self.timeout = timeout
        self.keywords = dict(keywords)
        self.target = parse_url(url, **{name: value for name, value in keywords.items() if name != "ssl_context"})
        defaults = ConnectionOptions()
        for name in _TIMEOUTS:
            if all(getattr(broker.options, name) == getattr(defaults, name) for broker in self.target.alternatives):
                self.keywords.setdefault(name, timeout)
        failover = self.target.failover
        if failover is not None and failover.startup_max_reconnect_attempts is None:
            # Otherwise connect() would block, with no way to interrupt it, until a broker is up.
            self.keywords["startup_max_reconnect_attempts"] = 1
