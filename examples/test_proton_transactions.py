"""Proton's own transactions run against the bundled broker. The program under test uses nothing from jmsish.

Usage: pytest examples/test_proton_transactions.py
"""

import pytest

try:
    from proton import Message
    from proton.handlers import MessagingHandler, TransactionHandler
    from proton.reactor import Container
except ImportError:
    pytest.skip("needs Proton: pip install python-qpid-proton", allow_module_level=True)


class Biller(MessagingHandler, TransactionHandler):
    """Takes one order and sends its invoice in one transaction, which it aborts if the item is sold out."""

    def __init__(self, url: str, stock: set[str]) -> None:
        super().__init__(prefetch=0, auto_accept=False)
        self.url = url
        self.stock = stock
        self.result = None

    def on_start(self, event):
        self.connection = event.container.connect(self.url, reconnect=False)
        self.orders = event.container.create_receiver(self.connection, "orders")
        self.invoices = event.container.create_sender(self.connection, "invoices")
        event.container.declare_transaction(self.connection, handler=self)

    def on_transaction_declared(self, event):
        self.transaction = event.transaction
        # In Proton 0.40, the ID is a view of memory that Proton reuses.
        self.transaction.id = bytes(self.transaction.id)
        self.orders.flow(1)

    def on_message(self, event):
        item = event.message.body
        self.transaction.accept(event.delivery)
        self.transaction.send(self.invoices, Message(f"invoice for {item}"))
        if item in self.stock:
            self.transaction.commit()
        else:
            self.transaction.abort()

    def on_transaction_committed(self, event):
        self.finish("committed")

    def on_transaction_aborted(self, event):
        self.finish("aborted")

    def on_transaction_commit_failed(self, event):
        self.finish("failed")

    def finish(self, result: str) -> None:
        self.result = result
        self.connection.close()


def bill_one_order(url: str, stock: set[str]) -> str:
    biller = Biller(url, stock)
    Container(biller).run()
    return biller.result


def test_commit_replaces_the_order_with_its_invoice(jms_tcp_url, jms_template, jms_broker):
    jms_template.send("orders", "a lamp")
    assert bill_one_order(jms_tcp_url, stock={"a lamp"}) == "committed"
    assert jms_broker.queue("orders").depth == 0
    assert [invoice.body for invoice in jms_broker.queue("invoices").messages()] == ["invoice for a lamp"]


def test_abort_keeps_the_order_and_sends_nothing(jms_tcp_url, jms_template, jms_broker):
    jms_template.send("orders", "a lamp")
    assert bill_one_order(jms_tcp_url, stock=set()) == "aborted"
    assert [order.body for order in jms_broker.queue("orders").messages()] == ["a lamp"]
    assert jms_broker.queue("invoices").depth == 0
