"""The failover policy: which broker to connect to next, and when.

An outage starts with a connection loss or with the first connect. One *attempt*, also called a pass, tries every broker
once, starting after the last one tried. The delay between attempts grows by the back-off multiplier.

A broker that rejects the credentials is skipped for the rest of the outage, to avoid locking the account. The policy
gives up when every broker has rejected them or the attempts run out.

Brokers can name other hosts, either in the ``failover-server-list`` property of their open frame, or by closing with
``amqp:connection:redirect``. A redirect is followed without delay.
"""

from __future__ import annotations

import logging
import random
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from jmsish.client.login.second_login import find_second_login, is_refused_login
from jmsish.errors import ConnectionLostError, InvalidClientIDError, JMSError, JMSSecurityError
from jmsish.options import ConnectionTarget
from jmsish.options.validators import INVALID_HOST_CHARACTER

_log = logging.getLogger("jmsish.client")

CONNECTED, WAITING, CONNECTING, GAVE_UP = range(4)

_TRANSITIONS = {
    (CONNECTED, "lost"): WAITING,
    (WAITING, "connecting"): CONNECTING,
    (CONNECTING, "failed"): WAITING,
    (CONNECTING, "connected"): CONNECTED,
    (WAITING, "gave up"): GAVE_UP,
}

REDIRECT = "amqp:connection:redirect"
SERVER_LIST = "failover-server-list"

MAX_REDIRECTS = 8
"""Limits the redirects in one pass, because two brokers may redirect to each other."""

MIN_UPTIME_SECONDS = 1.0
"""If a connection is lost sooner than this, the first reconnect attempt waits at least `reconnect_delay`."""


class FailoverPolicy:
    """The broker list and retry schedule of one connection. Times are monotonic seconds."""

    def __init__(self, target: ConnectionTarget, shuffle: Callable[[list[ConnectionTarget]], None] = random.shuffle):
        assert target.failover is not None
        self.options = target.failover
        self.targets: list[ConnectionTarget] = list(target.targets)
        self.state = CONNECTED
        self.attempts = 0
        """The number of failed passes through the list in this outage."""
        self.current: ConnectionTarget = self.targets[0]
        """The broker that was tried last."""
        self.has_connected = False
        self.connects = 0
        """How often the driver has started to connect to any broker."""
        self.retries_on_demand = False
        """Whether a waiting call causes extra attempts; see `add_attempt`."""
        self._shuffle = shuffle
        self._remaining: deque[ConnectionTarget] = deque()
        self._causes: dict[str, JMSError] = {}
        self._refused: dict[str, JMSError] = {}
        self.next_attempt_at = 0.0
        self._regular_attempt_at = 0.0
        self._redirects = 0
        self._connected_at: float | None = None
        self._fatal_error: JMSError | None = None
        self._first_refusal: JMSError | None = None
        """The error of the previous attempt, while a second login to the same broker follows it."""

    def _transition(self, event: str) -> None:
        self.state = _TRANSITIONS[self.state, event]

    def begin_outage(self, now: float, cause: JMSError | None = None) -> None:
        """Start reconnecting after `cause`, or connecting for the first time if there is no cause."""
        self._transition("lost")
        self.attempts = 0
        self._causes, self._refused = {}, {}
        self.next_attempt_at = self._regular_attempt_at = now
        if cause is not None:
            is_flapping = self._connected_at is not None and now - self._connected_at < MIN_UPTIME_SECONDS
            delay = self.options.initial_reconnect_delay
            self.next_attempt_at += max(delay, self.options.reconnect_delay) if is_flapping else delay
            if self._max_attempts != 0:
                _log.warning("the connection to %s was interrupted, reconnecting: %s", self.current.url, cause)
        self._start_pass()
        if self._max_attempts == 0:
            self._give_up(cause)
        elif cause is not None and self._follow_redirect(cause):
            self.next_attempt_at = now

    def add_attempt(self, now: float) -> None:
        """Make an extra attempt now. It neither changes the schedule, nor counts towards the limit."""
        self._regular_attempt_at = self.next_attempt_at
        self.next_attempt_at = now

    def on_connecting(self) -> None:
        """Record that the driver is connecting to the broker from `next_attempt`."""
        self._transition("connecting")
        self.connects += 1
        self.current = self._remaining.popleft()

    def on_failed(self, now: float, error: JMSError, sasl_fallback: Sequence[str] = ()) -> None:
        """Record that connecting to the current broker failed. ``sasl_fallback`` is the engine's."""
        self._transition("failed")
        if (target := find_second_login(self.current, error, sasl_fallback)) is not None:
            self._first_refusal = error
            self._remaining.appendleft(target)
            self.next_attempt_at = now
            return
        if self._first_refusal is not None and is_refused_login(error):
            error = self._first_refusal  # the user most likely meant the certificate
        self._first_refusal = None
        url = self.current.url
        level = logging.DEBUG if url in self._causes else logging.WARNING  # Warn once per broker and outage.
        _log.log(level, "could not connect to %s: %s", url, error)
        self._causes[url] = error
        # Skip only a broker that itself rejected the credentials. An error from a token callback is worth retrying.
        # A password function that has worked may return a valid password again once a rotation has finished.
        may_rotate = self.has_connected and callable(self.current.password)
        if is_refused_login(error) and not may_rotate:
            self._refused[url] = error
        if isinstance(error, InvalidClientIDError) and not self.has_connected:
            self._give_up(error)
        elif self._follow_redirect(error):
            self.next_attempt_at = now
        elif not self._remaining:
            self._finish_pass(now)

    def on_connected(self, now: float) -> None:
        """Record that the outage is over."""
        self._transition("connected")
        if self.has_connected:
            _log.warning("the connection was restored to %s", self.current.url)
        self.has_connected = True
        self._connected_at = now
        self._first_refusal = None

    def update_server_list(self, properties: Mapping[Any, Any]) -> None:
        """Apply the server list in a broker's open properties, if there is one.

        The connected broker always stays in the list. Artemis announces only its backup, so the client could
        otherwise never return to the primary.
        """
        entries = properties.get(SERVER_LIST)
        action = self.options.amqp_open_server_list_action
        if not isinstance(entries, (list, tuple)) or action == "IGNORE":
            return
        announced = [target for entry in entries if (target := self._parse_target(entry)) is not None]
        if announced:
            kept = self.targets if action == "ADD" else [self.current]
            self.targets = list({target.url: target for target in [*announced, *kept][::-1]}.values())[::-1]
            _log.debug("the failover list is now %s", ", ".join(target.url for target in self.targets))

    def next_attempt(self) -> tuple[ConnectionTarget, float] | None:
        """Return the next broker and the time to connect to it, or None after giving up."""
        return None if self.state == GAVE_UP else (self._remaining[0], self.next_attempt_at)

    def final_error(self) -> JMSError:
        """Return the error that explains why the policy gave up."""
        if self._fatal_error is not None:
            return self._fatal_error
        causes = list(self._causes.items())
        if len(causes) == 1:
            return causes[0][1]
        entries = "; ".join(f"{url}: {cause}" for url, cause in causes)
        all_refused = bool(causes) and all(url in self._refused for url, _ in causes)
        error_class = JMSSecurityError if all_refused else ConnectionLostError
        tries = "1 attempt" if self.attempts == 1 else f"{self.attempts} attempts"
        error = error_class(f"no broker could be reached in {tries}: {entries}", scope="connection")
        error.__cause__ = causes[-1][1] if causes else None
        return error

    @property
    def _max_attempts(self) -> int | None:
        limit = self.options.max_reconnect_attempts
        if not self.has_connected:
            startup_limit = self.options.startup_max_reconnect_attempts
            limit = limit if startup_limit is None else startup_limit
            return None if limit is None else max(limit, 1)
        return limit

    def _start_pass(self) -> None:
        """Queue the brokers that have not rejected the credentials, starting after the last one tried."""
        targets = [target for target in self.targets if target.url not in self._refused]
        if self.options.randomize:
            self._shuffle(targets)
        elif self.has_connected or self.attempts:
            urls = [target.url for target in targets]
            after = urls.index(self.current.url) + 1 if self.current.url in urls else 0
            targets = targets[after:] + targets[:after]
        self._remaining = deque(targets)
        self._redirects = 0

    def _finish_pass(self, now: float) -> None:
        is_extra = now < self._regular_attempt_at
        if not is_extra:
            self.attempts += 1
        self._start_pass()
        limit = self._max_attempts
        has_reached_limit = limit is not None and self.attempts >= limit
        if not self._remaining or has_reached_limit:
            self._give_up(None)
            return
        if is_extra:
            self.next_attempt_at = self._regular_attempt_at
            return
        options = self.options
        if options.warn_after_reconnect_attempts and self.attempts % options.warn_after_reconnect_attempts == 0:
            entries = "; ".join(f"{url}: {cause}" for url, cause in self._causes.items())
            _log.warning("%d attempts to connect have failed: %s", self.attempts, entries)
        delay = options.reconnect_delay
        if options.use_reconnect_back_off:
            # Cap the exponent, because the power would eventually overflow a float.
            exponent = min(self.attempts - 1, 64)
            delay *= min(options.reconnect_back_off_multiplier**exponent, 1e9)
        self.next_attempt_at = now + min(delay, options.max_reconnect_delay)

    def _give_up(self, error: JMSError | None) -> None:
        self._fatal_error = error
        self._transition("gave up")

    def _follow_redirect(self, error: JMSError) -> bool:
        """If `error` is a valid redirect, make its target the next broker to try. Return whether it was one."""
        if error.condition != REDIRECT or self._redirects >= MAX_REDIRECTS:
            return False
        target = self._parse_target(error.info)
        if target is None or target.url in self._refused:
            return False
        self._redirects += 1
        self._remaining.appendleft(target)
        return True

    def _parse_target(self, entry: Any) -> ConnectionTarget | None:
        """Parse a peer's map of ``network-host``, ``port``, ``hostname`` and ``scheme``.

        Return None if it is invalid or would downgrade a TLS connection.
        """
        if not isinstance(entry, Mapping):
            return None
        fields = {str(key): value for key, value in entry.items()}
        host = fields.get("network-host") or fields.get("hostname")
        port, scheme = fields.get("port"), fields.get("scheme")
        if not isinstance(host, str) or INVALID_HOST_CHARACTER.search(host):
            return None
        is_valid_port = isinstance(port, int) and 0 < port <= 0xFFFF
        if port is not None and not is_valid_port:
            return None
        if scheme is not None and str(scheme) not in ("amqp", "amqps"):
            return None
        if self.current.is_secure and str(scheme) == "amqp":
            _log.warning("%s named the host %s without TLS; ignoring it", self.current.url, host)
            return None
        target = self.current.at(
            str(host), None if port is None else int(port), None if scheme is None else str(scheme)
        )
        vhost = fields.get("hostname")
        if isinstance(vhost, str) and vhost != host:
            target = replace(target, options=replace(target.options, vhost=str(vhost)))
        return target
