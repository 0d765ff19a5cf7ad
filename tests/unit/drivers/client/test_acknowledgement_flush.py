"""A receive that had to wait writes its acknowledgement before it returns."""

import jmsish
from jmsish.drivers.client import threaded
from jmsish.testing import cut


def test_awaited_message_is_acknowledged_before_a_crash(monkeypatch):
    monkeypatch.setattr(threaded, "COALESCE_SECONDS", 3600)
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.listen().url) as connection:
        session = connection.create_session()
        session.create_producer("orders").send("one")
        assert session.create_consumer("orders", prefetch=0).receive(timeout=30).body == "one"
        cut(connection)
        broker.queue("orders").wait_for_depth(0, timeout=10)
