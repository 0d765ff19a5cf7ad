"""The retry loops that users copy: the tutorial's, the example's, the failover guide's and that for RabbitMQ."""

import os
import re
import subprocess
import sys
import time
import uuid
from contextlib import suppress

import pytest

import jmsish
from tests.support.docs.failures import fail_after_send, load_example
from tests.support.docs.pages import ROOT, code_blocks, read

TIMEOUT = 60
QUEUES = ("orders", "invoices", "orders.dead")
CONNECTION_ERRORS = (jmsish.ConnectionLostError, jmsish.TransactionRolledBackError, jmsish.TransactionInDoubtError)

# Precedes a service's script. The signal arrives between the third order's invoice and its commit or acknowledgement.
SIGNAL_DURING_THIRD_ORDER = """
import os, signal, jmsish

def send_and_signal(producer, *args, send=jmsish.MessageProducer.send, **kwargs):
    send(producer, *args, **kwargs)
    if kwargs.get("json", {}).get("order") == 3:
        os.kill(os.getpid(), signal.SIGTERM)

jmsish.MessageProducer.send = send_and_signal
"""

needs_sigterm = pytest.mark.skipif(sys.platform == "win32", reason="SIGTERM kills a process on Windows")


class Loop:
    """Runs a loop on queues of its own, and collects what it sends."""

    is_transacted = True
    outlasts_failover = False
    dead_letter_queue = "orders.dead"

    def __init__(self, url, monkeypatch):
        self.url = url
        self.monkeypatch = monkeypatch
        self.prefix = f"loop-{uuid.uuid4().hex[:12]}"
        self.invoiced = []
        self.dead = []

    def send(self, number, body=None):
        with jmsish.JMSTemplate(self.url) as jms:
            order = body or self.create_order(number)
            jms.send(f"{self.prefix}.orders", order, message_id=f"ID:{number}", properties={"number": number})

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
        endings = () if failover and self.outlasts_failover else CONNECTION_ERRORS
        while not has_returned or len({*self.invoiced, *self.dead}) < order_count:
            assert time.monotonic() < deadline, f"invoiced: {self.invoiced}, dead-lettered: {self.dead}"
            url = f"failover:({self.url})" if failover else self.url
            with suppress(*endings), jmsish.connect(url) as connection:
                self.process(connection)
                has_returned = True
            self.collect()
        assert self.take("orders") == []

    def collect(self):
        self.invoiced += map(self.read_invoice, self.take("invoices"))
        self.dead += map(self.read_dead_letter, self.take(self.dead_letter_queue))

    def read_dead_letter(self, message):
        return message.properties["number"]


class TutorialLoop(Loop):
    def create_order(self, number, quantity="2"):
        return jmsish.TextMessage.from_json({"id": number, "quantity": quantity})

    def read_invoice(self, message):
        return message.json()["order"]

    def rename_queues(self, source):
        for name in QUEUES:
            source = source.replace(f'"{name}"', f'"{self.prefix}.{name}"')
        return source

    def process(self, connection):
        [source] = [block for block in code_blocks("docs/tutorial/transacted-worker.md", "python") if "while" in block]
        exec(self.rename_queues(source), {"session": connection.create_session(transacted=True)})


class ProductionLoop(TutorialLoop):
    outlasts_failover = True
    receive_method = "receive_many"

    def read_dead_letter(self, message):
        return int(message.properties["jmsish_original_message_id"].removeprefix("ID:"))

    def read_script(self):
        [script] = re.findall(r"^```python\n(.*?)^```$", read("docs/how-to/failover.md"), re.MULTILINE | re.DOTALL)
        return script

    def create_script(self):
        script = self.read_script().replace("time.sleep(1)", "time.sleep(0)").replace("linger=0.2", "linger=0.01")
        return self.rename_queues(script)

    def load(self):
        """Return the script's names, without running its main part."""
        names = {"__name__": "service"}
        exec(self.create_script(), names)
        return names

    def process(self, connection):
        """Run the loop until a receive finds no order."""
        names = self.load()
        receive = getattr(jmsish.MessageConsumer, self.receive_method)

        def receive_or_stop(consumer, *args, **kwargs):
            received = receive(consumer, *args, **kwargs)
            if received in (None, []):
                names["stop"]()
            return received

        with self.monkeypatch.context() as patch:
            patch.setattr(jmsish.MessageConsumer, self.receive_method, receive_or_stop)
            names["process_orders"](connection)

    def start_process(self, prelude=""):
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "JMSISH_URL": f"failover:({self.url})"}
        command = [sys.executable, "-c", prelude + self.create_script()]
        return subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True)


class RabbitMQLoop(ProductionLoop):
    is_transacted = False
    receive_method = "receive"

    def read_script(self):
        [function] = [block for block in code_blocks("docs/brokers/rabbitmq.md", "python") if "process_orders" in block]
        return super().read_script().replace("if __name__", f"{function}\nif __name__")


class ExampleLoop(Loop):
    dead_letter_queue = "dead"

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

    @pytest.mark.extended_on_brokers
    def test_one_failure_after_the_send_is_retried(self, loop):
        loop.send(1)
        loop.send(2)
        remaining = loop.fail_after_send("invoices", ["exception"])
        loop.run(2)
        assert remaining == []
        assert loop.invoiced == ([1, 2] if loop.is_transacted else [1, 1, 2])
        assert loop.dead == []

    @pytest.mark.extended_on_brokers
    def test_three_failures_after_the_send_make_a_dead_letter(self, loop):
        loop.send(1)
        loop.send(2)
        loop.fail_after_send("invoices", ["exception"] * 3)
        loop.run(2)
        assert loop.invoiced == ([2] if loop.is_transacted else [1, 1, 1, 2])
        assert loop.dead == [1]

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("failover", [False, True], ids=["restart", "failover"])
    @pytest.mark.parametrize("queue", ["invoices", "dead"])
    def test_lost_connection_loses_no_order(self, loop, queue, failover):
        loop.send(1)
        loop.send(2, "not an order")
        remaining = loop.fail_after_send(loop.dead_letter_queue if queue == "dead" else queue, ["lost connection"])
        loop.run(2, failover=failover)
        assert remaining == []
        assert set(loop.invoiced) == {1}
        assert set(loop.dead) == {2}
        assert len(loop.invoiced + loop.dead) == (2 if loop.is_transacted else 3)


def wait_for_exit(process):
    """Return the process's standard error. Kill it if it does not end."""
    try:
        return process.communicate(timeout=TIMEOUT)[1]
    finally:
        process.kill()


class ServiceLoopScenarios(RetryLoopScenarios):
    """For the loops that run until a signal stops them."""

    @pytest.mark.extended_on_brokers
    @needs_sigterm
    def test_sigterm_lets_the_current_order_finish(self, loop):
        loop.send(1)
        loop.send(2, loop.create_order(2, "a dozen"))
        loop.send(3)
        loop.send(4)
        with loop.start_process(SIGNAL_DURING_THIRD_ORDER) as process:
            log = wait_for_exit(process)
        assert process.returncode == 0, log
        assert log.count("an attempt failed") == 3
        loop.collect()
        assert loop.invoiced == [1, 3]
        assert loop.dead == [2]
        count = 2 if loop.receive_method == "receive_many" else 1  # It was part of the batch that failed.
        assert [(order.jms_message_id, order.delivery_count) for order in loop.take("orders")] == [("ID:4", count)]
