"""The retry loops that users copy: both of the transaction tutorial, and that of examples/transacted_worker.py."""

import ast
import time
import uuid
from contextlib import suppress
from unittest.mock import Mock

import pytest

import jmsish
from tests.support.docs.failures import fail_after_send, load_example
from tests.support.docs.pages import code_blocks

TIMEOUT = 60
QUEUES = ("orders", "invoices", "dead")


class Loop:
    """Runs a loop on queues of its own, and collects what it sends."""

    is_transacted = True

    def __init__(self, url, monkeypatch):
        self.url = url
        self.monkeypatch = monkeypatch
        self.prefix = f"loop-{uuid.uuid4().hex[:12]}"
        self.invoiced = []
        self.dead = []

    def send(self, number, body=None):
        with jmsish.JMSTemplate(self.url) as jms:
            jms.send(f"{self.prefix}.orders", body or self.create_order(number), message_id=f"ID:{number}")

    def fail_after_send(self, queue, faults):
        return fail_after_send(self.monkeypatch, f"{self.prefix}.{queue}", faults)

    def take(self, queue):
        with jmsish.connect(self.url) as connection:
            consumer = connection.create_session().create_consumer(f"{self.prefix}.{queue}")
            return list(iter(consumer.receive_no_wait, None))

    def run(self, order_count, *, failover=False):
        """Restart the loop, as a supervisor would, until it has emptied its queue."""
        deadline = time.monotonic() + TIMEOUT
        has_returned = False
        while not has_returned or len({*self.invoiced, *self.dead}) < order_count:
            assert time.monotonic() < deadline, f"invoiced: {self.invoiced}, dead-lettered: {self.dead}"
            url = f"failover:({self.url})" if failover else self.url
            with suppress(jmsish.ConnectionLostError), jmsish.connect(url) as connection:
                self.process(connection)
                has_returned = True
            self.invoiced += map(self.read_invoice, self.take("invoices"))
            self.dead += [int(letter.jms_message_id.removeprefix("ID:")) for letter in self.take("dead")]
        assert self.take("orders") == []


class TutorialLoop(Loop):
    function = "process_orders"

    def create_order(self, number, quantity="2"):
        return jmsish.TextMessage.from_json({"id": number, "quantity": quantity})

    def read_invoice(self, message):
        return message.json()["order"]

    def process(self, connection):
        source = "\n".join(code_blocks("docs/tutorial/transacted-worker.md", "python"))
        source = source.replace('"orders.dead"', '"dead"')
        for name in QUEUES:
            source = source.replace(f'"{name}"', f'"{self.prefix}.{name}"')
        page = ast.parse(source)
        page.body = [node for node in page.body if isinstance(node, ast.FunctionDef)]
        names = {"jmsish": jmsish, "time": Mock(), "attempts": []}
        exec(compile(page, "tutorial", "exec"), names)
        names[self.function](connection)


class RabbitMQLoop(TutorialLoop):
    function = "process_orders_on_rabbitmq"
    is_transacted = False


class ExampleLoop(Loop):
    def create_order(self, number, quantity="2"):
        return {"order_id": number, "customer": "shop", "quantity": quantity, "unit_price": "1", "currency": "EUR"}

    def read_invoice(self, message):
        return message.body["order_id"]

    def process(self, connection):
        example = load_example("transacted_worker", self.monkeypatch)
        example.process_orders(connection.create_session(transacted=True), self.prefix)


class RetryLoopScenarios:
    """A subclass provides the fixture `loop`."""

    def test_invalid_bodies_are_dead_lettered(self, loop):
        loop.send(1)
        loop.send(2, loop.create_order(2, "a dozen"))
        loop.send(3, "not an order")
        loop.send(4, b"\xff")
        loop.send(5, {"quantity": 1, "unit_price": 1, "currency": "XXX"})
        loop.send(6, jmsish.Message())
        loop.send(7)
        loop.run(7)
        assert loop.invoiced == [1, 7]
        assert loop.dead == [2, 3, 4, 5, 6]

    @pytest.mark.slow
    def test_one_failure_after_the_send_is_retried(self, loop):
        loop.send(1)
        loop.send(2)
        remaining = loop.fail_after_send("invoices", ["exception"])
        loop.run(2)
        assert remaining == []
        assert loop.invoiced == ([1, 2] if loop.is_transacted else [1, 1, 2])
        assert loop.dead == []

    @pytest.mark.slow
    def test_three_failures_after_the_send_make_a_dead_letter(self, loop):
        loop.send(1)
        loop.send(2)
        loop.fail_after_send("invoices", ["exception"] * 3)
        loop.run(2)
        assert loop.invoiced == ([2] if loop.is_transacted else [1, 1, 1, 2])
        assert loop.dead == [1]

    @pytest.mark.slow
    @pytest.mark.parametrize("failover", [False, True], ids=["restart", "failover"])
    @pytest.mark.parametrize("queue", ["invoices", "dead"])
    def test_lost_connection_loses_no_order(self, loop, queue, failover):
        loop.send(1)
        loop.send(2, "not an order")
        remaining = loop.fail_after_send(queue, ["lost connection"])
        loop.run(2, failover=failover)
        assert remaining == []
        assert set(loop.invoiced) == {1}
        assert set(loop.dead) == {2}
        assert len(loop.invoiced + loop.dead) == (2 if loop.is_transacted else 3)
