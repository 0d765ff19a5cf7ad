"""Test a transacted consumer one step at a time, with the harness and a session fixture on its broker.

Usage: pytest examples/test_with_fixtures.py
"""

from __future__ import annotations

import pytest

import jmsish
from jmsish.testing import Harness


class Dispatcher:
    def __init__(self, session: jmsish.Session) -> None:
        self.session = session
        self.orders = session.create_consumer(session.create_queue("orders"))
        self.warehouse = session.create_producer(session.create_queue("warehouse"))

    def dispatch_one(self) -> None:
        with self.session.transaction():
            order = self.orders.receive(timeout=1)
            if order is None:
                return
            self.warehouse.send(f"pick {order.body}")
            if "fragile" in order.body:
                raise RuntimeError("no packer is free")


@pytest.fixture
def dispatcher(jms_transacted_session: jmsish.Session) -> Dispatcher:
    return Dispatcher(jms_transacted_session)


def test_order_is_forwarded(jms_harness: Harness, dispatcher: Dispatcher) -> None:
    jms_harness.send("orders", "3 lamps")
    dispatcher.dispatch_one()
    assert jms_harness.broker.queue("orders").depth == 0
    assert [message.body for message in jms_harness.sent("warehouse")] == ["pick 3 lamps"]


def test_failure_rolls_back(jms_harness: Harness, dispatcher: Dispatcher) -> None:
    jms_harness.send("orders", "a fragile lamp")
    with pytest.raises(RuntimeError, match="no packer"):
        dispatcher.dispatch_one()
    assert jms_harness.broker.queue("orders").depth == 1
    assert jms_harness.sent("warehouse") == []


@pytest.mark.jms_broker(config={"queues": {"orders": {"max_delivery_attempts": 2, "dead_letter": "orders.dead"}}})
def test_poison_order_is_dead_lettered(jms_harness: Harness, dispatcher: Dispatcher) -> None:
    jms_harness.send("orders", "a fragile lamp")
    jms_harness.send("orders", "a chair")
    for _ in range(2):
        with pytest.raises(RuntimeError):
            dispatcher.dispatch_one()
    dispatcher.dispatch_one()
    assert [message.body for message in jms_harness.sent("orders.dead")] == ["a fragile lamp"]
    assert [message.body for message in jms_harness.sent("warehouse")] == ["pick a chair"]
