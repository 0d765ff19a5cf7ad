"""Test a settlement service with the harness: under faults, through its production backoff, and an hour later.

Usage: pytest examples/test_with_harness.py
"""

from datetime import timedelta
from unittest.mock import Mock

import pytest

import jmsish

worker = jmsish.Worker()
bank = Mock()


@worker.listener("trades", max_attempts=3, backoff=timedelta(minutes=2), max_backoff=timedelta(minutes=30))
def settle(trade: dict, context: jmsish.ListenerContext) -> None:
    bank.pay(trade["cents"], idempotency_key=trade["id"])
    # With an ID that comes from the trade, a subscriber's inbox can skip a repeat.
    context.send("topic://settled", json=trade, message_id=f"ID:settled-{trade['id']}")
    context.send("reconcile", json=trade, delivery_delay=timedelta(hours=1))


@worker.listener("reconcile")
def reconcile(trade: dict) -> None:
    bank.check_statement(trade["id"])


TRADE = {"id": "t1", "cents": 1000}
pytestmark = pytest.mark.jms_broker(profile="artemis")


@pytest.fixture(autouse=True)
def service(jms_harness):
    bank.reset_mock(side_effect=True)
    jms_harness.start(worker)


@pytest.mark.jms_faults
def test_every_repeat_can_be_recognised(jms_harness):
    jms_harness.send("trades", json=TRADE)
    jms_harness.wait_until_idle()
    assert {call.kwargs["idempotency_key"] for call in bank.pay.call_args_list} == {"t1"}
    assert {event.jms_message_id for event in jms_harness.sent("topic://settled")} == {"ID:settled-t1"}


def test_trade_is_reconciled_after_an_hour(jms_harness):
    jms_harness.send("trades", json=TRADE)
    jms_harness.advance(timedelta(minutes=59))
    bank.check_statement.assert_not_called()
    jms_harness.advance(timedelta(minutes=1))
    bank.check_statement.assert_called_once_with("t1")


def test_refused_trade_is_dead_lettered_after_six_minutes(jms_harness):
    bank.pay.side_effect = ValueError("refused")
    jms_harness.send("trades", json=TRADE)
    jms_harness.advance(timedelta(minutes=6), raise_errors=False)
    [letter] = jms_harness.sent("trades.dead")
    assert letter.properties["jmsish_attempts"] == 3
    assert jms_harness.sent("topic://settled") == []


def test_trade_that_would_expire_in_the_backoff_is_not_retried(jms_harness):
    bank.pay.side_effect = [ValueError("refused"), None]
    jms_harness.send("trades", json=TRADE, time_to_live=60)
    jms_harness.advance(timedelta(minutes=6), raise_errors=False)
    assert bank.pay.call_count == len(jms_harness.sent("trades.dead")) == 1
