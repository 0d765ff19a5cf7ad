"""Completes a SASL exchange: defers slow checks, throttles failures and sends the outcome."""

from __future__ import annotations

import logging
from typing import Final, Protocol

from jmsish.broker.common.log_limiter import LogRateLimiter
from jmsish.broker.common.scheduler import CallbackTimer, NetworkTimers
from jmsish.broker.security.throttle import LoginThrottle, throttle_key
from jmsish.engine.connection import Engine
from jmsish.sasl.mechanisms import AUTH_FAILED, TEMPORARY_ERROR, DeferredStep, Verdict

_log = logging.getLogger("jmsish.broker")

THROTTLED: Final = Verdict(None, code=TEMPORARY_ERROR, reason="too many attempts from this host are pending")


class SecurityContext(Protocol):
    """What a login needs from its broker or router: timers, rate limiters and a queue for slow checks."""

    auth_steps: list[tuple[LoginConnection, DeferredStep]]
    """Slow credential checks for the driver to run, each with its connection."""
    login_throttle: LoginThrottle
    log_limiter: LogRateLimiter
    network_timers: NetworkTimers


class LoginConnection(Protocol):
    """A connection that is authenticating."""

    engine: Engine
    is_trusted: bool
    peer: str

    @property
    def broker(self) -> SecurityContext: ...

    @property
    def closed(self) -> bool:
        """Whether the connection has closed."""

    def process_events(self) -> None:
        """Process pending engine events."""


class Login:
    """Finishes the SASL exchange of one connection. It keeps no state, so the connection creates one for each use."""

    __slots__ = ("_connection",)

    def __init__(self, connection: LoginConnection) -> None:
        self._connection = connection

    @property
    def host_key(self) -> str:
        """The host under which the login throttle counts this peer's attempts; empty for in-process connections."""
        connection = self._connection
        return "" if connection.is_trusted else throttle_key(connection.peer)

    def defer_check(self, check: DeferredStep) -> None:
        """Queue a slow check, such as key derivation, for the driver to run outside the broker lock."""
        if self._is_blocked():
            self.complete(THROTTLED)
        else:
            self._connection.broker.auth_steps.append((self._connection, check))

    def resume(self, result: bytes | Verdict) -> None:
        """Send the result of a slow check to the peer. It is either the next SASL challenge or the final verdict."""
        if isinstance(result, Verdict):
            self.complete(result)
        else:
            self._send(result)

    def complete(self, verdict: Verdict) -> None:
        """Send the verdict, after a delay if the peer's host has failed repeatedly."""
        connection = self._connection
        if connection.closed:
            return
        broker = connection.broker
        due = now = broker.network_timers.now()
        if self._is_blocked():
            verdict = THROTTLED
        elif not connection.is_trusted and verdict.code == AUTH_FAILED:
            due = broker.login_throttle.record_attempt(self.host_key, verdict.identity is not None, now)
        if verdict.identity is None:
            # Do not log the user name: people type passwords there by mistake.
            suffix = broker.log_limiter.admit("login", now)
            if suffix is not None:
                _log.warning("refused a login from %s: %s%s", connection.peer, verdict.reason, suffix)
        if due > now:
            broker.network_timers.call_at(due, CallbackTimer(lambda: self._send(verdict)))
        else:
            self._send(verdict)

    def _is_blocked(self) -> bool:
        connection = self._connection
        broker = connection.broker
        now = broker.network_timers.now()
        return not connection.is_trusted and broker.login_throttle.is_blocked(self.host_key, now)

    def _send(self, result: bytes | Verdict) -> None:
        self._connection.engine.resume_sasl(result)
        self._connection.process_events()
