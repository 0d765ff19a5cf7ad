"""Throttles logins per host with an exponentially growing delay.

The first few failures are not delayed, because people mistype. After that, successes are delayed as well as failures;
otherwise an attacker could treat any delay as a failure and hang up. The number of delayed responses per host is
limited, so parallel connections do not speed up guessing. A host's failure count is reset by a successful login, or
after ``RETENTION_SECONDS`` without a failure.

At most ``MAX_HOSTS`` hosts are tracked. Beyond that, the host whose last failure is oldest is forgotten. An attacker
gains little by forcing this, since each of the hosts needed for it has undelayed attempts anyway. This module only
computes times and never sleeps.
"""

from __future__ import annotations

from collections import OrderedDict
from ipaddress import IPv6Address
from typing import Final

from jmsish.broker.config.remote_hosts import parse_ip

FREE_FAILURES: Final = 3
FIRST_DELAY: Final = 0.25
MAX_DELAY: Final = 4.0
"""Longest delay, in seconds. It is well below the default ``limits.opening_timeout``, so a login can still finish."""
RETENTION_SECONDS: Final = 600.0
"""How long a host is remembered after its last failure."""
MAX_HOSTS: Final = 10_000
MAX_PENDING: Final = 16
"""Most delayed responses that one host may be waiting for. Further attempts are refused until one has been sent."""


def throttle_key(peer: str) -> str:
    """Return the host of ``host:port``. For IPv6, return the /64 network, which one party usually controls."""
    text = peer.rpartition(":")[0].strip("[]").partition("%")[0] or peer
    address = parse_ip(text)
    if isinstance(address, IPv6Address):
        return f"{IPv6Address(int(address) >> 64 << 64)}/64"
    return text if address is None else str(address)


class _Record:
    """The recent login failures of one host."""

    __slots__ = ("failures", "last_failure", "pending")

    def __init__(self) -> None:
        self.failures = 0
        self.pending: list[float] = []
        """The times at which delayed responses are due."""
        self.last_failure = 0.0


class LoginThrottle:
    """Tracks login failures by host."""

    def __init__(self) -> None:
        self._records: OrderedDict[str, _Record] = OrderedDict()

    def __len__(self) -> int:
        return len(self._records)

    def is_blocked(self, host: str, now: float) -> bool:
        """Return whether the host has too many delayed responses to make another attempt."""
        record = self._records.get(host)
        if record is None:
            return False
        record.pending = [due for due in record.pending if due > now]
        return len(record.pending) >= MAX_PENDING

    def record_attempt(self, host: str, succeeded: bool, now: float) -> float:
        """Record an attempt and return the time at which to send its outcome."""
        record = self._records.get(host)
        if record is not None and record.last_failure + RETENTION_SECONDS < now and not self._has_pending(record, now):
            del self._records[host]
            record = None
        if record is None:
            if succeeded:
                return now
            record = self._records[host] = _Record()
            while len(self._records) > MAX_HOSTS:
                self._records.popitem(last=False)
        due = now + _delay(record.failures)
        if due > now:
            record.pending.append(due)
        if succeeded:
            record.failures = 0
        else:
            record.failures += 1
            record.last_failure = now
            self._records.move_to_end(host)
        if not record.failures and not self._has_pending(record, now):
            del self._records[host]
        return due

    @staticmethod
    def _has_pending(record: _Record, now: float) -> bool:
        return any(due > now for due in record.pending)


def _delay(failures: int) -> float:
    """Return the response delay, in seconds."""
    if failures < FREE_FAILURES:
        return 0.0
    return min(FIRST_DELAY * 2.0 ** min(failures - FREE_FAILURES, 30), MAX_DELAY)
