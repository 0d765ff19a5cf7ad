"""A plain Proton program and a jmsish transacted session exchange messages through the test's own broker.

Usage: pytest examples/test_proton_client.py
"""

from contextlib import closing

import pytest

try:
    from proton import Message
    from proton.utils import BlockingConnection
except ImportError:
    pytest.skip("needs Proton: pip install python-qpid-proton", allow_module_level=True)


def place_order(url: str, order: str) -> None:
    with closing(BlockingConnection(url, timeout=30)) as connection:
        connection.create_sender("orders").send(Message(order))


def fetch_invoice(url: str) -> str:
    with closing(BlockingConnection(url, timeout=30)) as connection:
        receiver = connection.create_receiver("invoices")
        invoice = receiver.receive()
        receiver.accept()
        receiver.close()
        return invoice.body


def test_proton_receives_only_the_committed_invoice(jms_tcp_url, jms_transacted_session, jms_broker):
    session = jms_transacted_session
    orders = session.create_consumer("orders")
    invoices = session.create_producer("invoices")
    place_order(jms_tcp_url, "a lamp")

    order = orders.receive(timeout=30)
    invoices.send(f"wrong invoice for {order.body}")
    session.rollback()

    order = orders.receive(timeout=30)
    assert order.jms_redelivered
    invoices.send(f"invoice for {order.body}")
    session.commit()

    assert fetch_invoice(jms_tcp_url) == "invoice for a lamp"
    assert jms_broker.queue("orders").depth == 0
    assert jms_broker.queue("invoices").depth == 0
