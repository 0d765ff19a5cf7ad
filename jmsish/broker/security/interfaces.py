"""The services that admission and login need from a broker or router."""

from __future__ import annotations

from typing import Any, Protocol

from jmsish.broker.common.log_limiter import LogRateLimiter
from jmsish.broker.common.scheduler import TimerTarget
from jmsish.broker.security.throttle import LoginThrottle
from jmsish.sasl.mechanisms import DeferredStep


class SecurityContext(Protocol):
    """The clock, timers and rate limiters of a broker or router."""

    questions: list[tuple[Any, DeferredStep]]
    """Slow credential checks for the driver to run, each with its connection."""
    login_throttle: LoginThrottle
    log_limiter: LogRateLimiter

    def now(self) -> float: ...
    def call_at(self, due: float, timer: TimerTarget, /) -> None: ...
