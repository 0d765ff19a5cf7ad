"""Rate limiting of log records that a peer can trigger."""

from __future__ import annotations

import logging

import pytest

from jmsish.broker.common.log_limiter import MAX_RECORDS, WINDOW_SECONDS, LogRateLimiter
from jmsish.sasl.negotiation import SaslClient
from tests.support.broker.world import World, in_transaction


def test_limiter_reports_suppressed_count() -> None:
    limiter = LogRateLimiter()
    assert [limiter.admit("login", 5.0) for _ in range(MAX_RECORDS + 7)] == [""] * MAX_RECORDS + [None] * 7
    assert limiter.admit("login", 5.0 + WINDOW_SECONDS - 1) is None
    assert limiter.admit("login", 5.0 + WINDOW_SECONDS) == " (8 similar records suppressed)"
    assert limiter.admit("login", 5.0 + WINDOW_SECONDS) == ""


def test_categories_are_independent() -> None:
    limiter = LogRateLimiter()
    for _ in range(MAX_RECORDS):
        limiter.admit("login", 0.0)
    assert limiter.admit("login", 0.0) is None and limiter.admit("rollback", 0.0) == ""


def test_clock_going_back_resets_window() -> None:
    limiter = LogRateLimiter()
    for _ in range(MAX_RECORDS):
        limiter.admit("login", 1000.0)
    assert limiter.admit("login", 10.0) == ""


def lines(caplog: pytest.LogCaptureFixture, text: str) -> int:
    return sum(text in record.getMessage() for record in caplog.records)


def test_failed_logins_are_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "jmsish.broker")
    world = World({"users": {"alice": {"password": "secret"}}})
    for number in range(MAX_RECORDS + 50):
        wrong = SaslClient(("PLAIN",), username="alice", password="guess")
        world.connect(trusted=False, sasl=wrong, peer=f"10.0.{number // 250}.{number % 250}:5")
    assert lines(caplog, "a login from") == MAX_RECORDS
    world.advance(WINDOW_SECONDS)
    world.connect(trusted=False, sasl=SaslClient(("PLAIN",), username="alice", password="guess"), peer="10.9.9.9:5")
    assert "(50 similar records suppressed)" in caplog.records[-1].getMessage()


def test_policy_denials_are_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "jmsish.broker")
    world = World({"vhosts": {"$default": {"max_connections": 0}}})
    for _ in range(MAX_RECORDS + 50):
        world.connect()
    assert lines(caplog, "denied a connection") == MAX_RECORDS


def test_rollback_warnings_are_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "jmsish.broker")
    world = World()
    peer = world.connect()
    sender = peer.sender()
    for _ in range(MAX_RECORDS + 50):
        controller = peer.controller()
        sender.send("m", state=in_transaction(controller.declare()))
        controller.detach()
    assert lines(caplog, "rolled back transaction") == MAX_RECORDS
