"""Warns of a connection that would leave the process while a harness runs."""

from __future__ import annotations

import warnings

from jmsish.drivers.forks import brokers
from jmsish.drivers.transports.tcp import is_loopback
from jmsish.embedded.server.listener import SocketReactor
from jmsish.options import ConnectionTarget

_ANY_HOST = ("", "0.0.0.0", "::")
_LOOPBACK = "localhost"


class OutsideCheck:
    """Tells the addresses of this process's brokers from all others, without looking up a name."""

    def __init__(self) -> None:
        # An address stays here after its broker has stopped, because a test's workers then try to reconnect to it.
        self._inside: set[tuple[str | None, int | None]] = set()
        self._add_listeners()

    def warn(self, target: ConnectionTarget) -> None:
        """Issue a ``UserWarning`` if one of the URL's brokers is outside this process."""
        self._add_listeners()
        for broker in target.alternatives:
            if broker.host is not None and (_normalize(broker.host), broker.port) not in self._inside:
                warnings.warn(
                    f"connecting to a broker outside this process, {broker.url}, while a test harness runs: pass the "
                    "template, worker or relay to the harness's start(), or connect to the harness's url. If the test "
                    "needs that broker, filter this warning",
                    UserWarning,
                    stacklevel=1,  # the application's call may be in another thread, and the address names it better
                )

    def _add_listeners(self) -> None:
        for reactor in [each for each in list(brokers) if isinstance(each, SocketReactor)]:
            for listener in reactor._listeners.copy():
                self._inside.add((_normalize(listener.host), listener.port))


def _normalize(host: str) -> str:
    return _LOOPBACK if host in _ANY_HOST or is_loopback(host) else host.lower()
