"""Login throttling: host keys, delays and memory bounds."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.security.throttle import (
    FREE_FAILURES,
    MAX_DELAY,
    MAX_HOSTS,
    MAX_PENDING,
    RETENTION_SECONDS,
    LoginThrottle,
    throttle_key,
)


@pytest.mark.parametrize(
    ("peer", "host"),
    [
        ("10.0.0.1:5672", "10.0.0.1"),
        ("[::1]:5672", "::/64"),
        ("[2001:db8:1:2:3:4:5:6]:1", "2001:db8:1:2::/64"),
        ("[::ffff:10.0.0.1]:1", "10.0.0.1"),
        ("[fe80::1%eth0]:1", "fe80::/64"),
        ("memory", "memory"),
        ("", ""),
    ],
)
def test_throttle_key(peer: str, host: str) -> None:
    assert throttle_key(peer) == host


def test_tracked_hosts_are_bounded() -> None:
    throttle = LoginThrottle()
    for number in range(MAX_HOSTS + 50):
        throttle.record_attempt(str(number), False, 1.0)
    assert len(throttle) == MAX_HOSTS
    for _ in range(FREE_FAILURES + 1):
        throttle.record_attempt("5", False, 1.0)
    assert len(throttle) == MAX_HOSTS


def test_host_without_failures_is_not_tracked() -> None:
    throttle = LoginThrottle()
    assert throttle.record_attempt("h", True, 5.0) == 5.0 and len(throttle) == 0


def test_host_is_forgotten_after_delayed_success() -> None:
    throttle = LoginThrottle()
    for _ in range(FREE_FAILURES):
        throttle.record_attempt("h", False, 0.0)
    assert throttle.record_attempt("h", True, 0.0) > 0 and len(throttle) == 1
    assert throttle.record_attempt("h", True, 100.0) == 100.0 and len(throttle) == 0


@given(st.lists(st.tuples(st.booleans(), st.floats(0, 2 * RETENTION_SECONDS)), max_size=60))
def test_delay_stays_within_bounds(attempts: list[tuple[bool, float]]) -> None:
    throttle, now, failures = LoginThrottle(), 0.0, 0
    for passed, pause in attempts:
        now += pause
        blocked = throttle.is_blocked("h", now)
        due = throttle.record_attempt("h", passed, now)
        assert now <= due <= now + MAX_DELAY
        assert not (blocked and failures < MAX_PENDING)
        failures += not passed
