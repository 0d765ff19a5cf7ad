"""Connection settings for workers and templates, with a finite default for every timeout."""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from typing import Any

from jmsish.options import OptionKeywords, parse_url
from jmsish.options.keywords import Password
from jmsish.options.parameters import find_named_options

_CALL_TIMEOUTS = ("request_timeout", "send_timeout")
_TIMEOUTS = ("connect_timeout", *_CALL_TIMEOUTS, "close_timeout")
_DELAY_OPTION = re.compile(r"(?<!initial)reconnect(delay|backoff)")
"""Finds the options for the reconnect delay by name, since a value that the user has set may equal the default."""


class ConnectKeywords(OptionKeywords, total=False):
    """The credentials and options that ``connect`` accepts."""

    username: str | None
    password: Password | None
    client_id: str | None
    ssl_context: ssl.SSLContext | None


class ConnectionSettings:
    """Validated arguments for ``connect``. ``timeout`` replaces each timeout that the user has not set."""

    def __init__(self, url: str, timeout: float, keywords: Mapping[str, Any]) -> None:
        self.url = url
        self.timeout = timeout
        self.keywords = dict(keywords)
        self.target = parse_url(url, **{name: value for name, value in keywords.items() if name != "ssl_context"})
        self.has_connected = False
        """Whether these settings have worked before, in any process or event loop."""
        self.sets_reconnect_delays = bool(_DELAY_OPTION.search(" ".join([url, *keywords]).lower().replace("_", "")))
        in_url = find_named_options(url)
        for name in _TIMEOUTS:
            if name not in in_url:
                self.keywords.setdefault(name, timeout)
        self.sets_call_timeouts = any(self.keywords.get(name) != timeout for name in _CALL_TIMEOUTS)
        failover = self.target.failover
        if failover is not None and failover.startup_max_reconnect_attempts is None:
            # Otherwise connect() would block, with no way to interrupt it, until a broker is up.
            self.keywords["startup_max_reconnect_attempts"] = 1

    @property
    def attempt_timeout(self) -> float:
        """The seconds that a caller waits for another caller's attempt to connect, which may meet silent brokers."""
        return self.timeout + sum(broker.options.connect_timeout or 0 for broker in self.target.alternatives[1:])
