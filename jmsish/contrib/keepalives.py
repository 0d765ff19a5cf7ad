"""Has a worker notice that its database's machine is lost, which takes two hours with Linux's defaults.

TCP keepalives cannot mistake a slow peer for a lost one, because the peer's kernel answers them. Only psycopg and
psycopg2 expose their socket. The other drivers need a timeout, which only the user can choose.
"""

from __future__ import annotations

import logging
import socket
from contextlib import suppress
from typing import Any
from weakref import WeakSet

_log = logging.getLogger("jmsish.app")

KEEPALIVES = (30, 10, 3)
"""The idle seconds before the first probe, the seconds between probes, and their number."""

_TIMEOUT_OPTIONS = {
    "MySQLdb": "read_timeout and write_timeout",
    "asyncmy": "read_timeout",
    "asyncpg": "command_timeout",
    "pg8000": "timeout",
    "pymysql": "read_timeout and write_timeout",
}


class ClientKeepalives:
    """Prepares the connections that an inbox uses."""

    def __init__(self) -> None:
        self._prepared: WeakSet[Any] = WeakSet()
        self._has_logged = False

    def prepare(self, driver: Any) -> str:
        """Shorten the keepalives of a driver's connection if possible. Return the advice for a silent database."""
        # Unlike the class, these attributes show through the wrappers of tracing libraries.
        if hasattr(driver, "pgconn") or hasattr(driver, "pgconn_ptr"):
            # The socket may not be TCP, or the system may lack the options.
            with suppress(Exception):
                if driver not in self._prepared:
                    self._prepared.add(driver)
                    _shorten_keepalives(driver.fileno())
            # No keepalive is sent while data is unacknowledged.
            return _advise("tcp_user_timeout")
        name = driver.__class__.__module__.partition(".")[0]
        advice = _advise(_TIMEOUT_OPTIONS.get(name, "timeout for reads"))
        if not self._has_logged:
            self._has_logged = True
            _log.info("the inbox cannot set TCP keepalives through %s: %s", name, advice)
        return advice


def _advise(option: str) -> str:
    return f"to limit the wait for a lost database, set the driver's {option}"


def _shorten_keepalives(descriptor: int) -> None:
    """Replace the system's defaults, unless they are short already, or the user has turned keepalives off."""
    # macOS has another name for the idle time.
    idle_name = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
    options = getattr(socket, idle_name), socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate, socket.socket() as unused:
        found = [duplicate.getsockopt(socket.IPPROTO_TCP, option) for option in options]
        defaults = [unused.getsockopt(socket.IPPROTO_TCP, option) for option in options]
        is_on = duplicate.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        if is_on and found == defaults and found[0] > KEEPALIVES[0]:
            for option, value in zip(options, KEEPALIVES, strict=True):
                duplicate.setsockopt(socket.IPPROTO_TCP, option, value)
