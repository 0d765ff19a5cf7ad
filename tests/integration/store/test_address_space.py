"""Under `ulimit -v`, the default budget refuses sends before the broker runs out of memory."""

import sys
import uuid

import pytest

import jmsish
from jmsish.broker.common.memory_budget import MemoryBudget
from jmsish.cli.main import main
from tests.integration.store.support import broker_process, receive, send

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses Linux resource limits")
MIB = 1 << 20


def fill_budget(url, queue, body, batch, **options):
    """Send messages, each with a group and an expiry, until the budget is full. Return how many were confirmed."""
    sent = 0
    with jmsish.connect(url) as connection, pytest.raises(jmsish.JMSError, match="limits.max_memory"):
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        while True:
            for number in range(sent, sent + batch):
                properties = {"JMSXGroupID": str(uuid.UUID(int=number))}
                producer.send(body, time_to_live=86400, properties=properties, **options)
            session.commit()
            sent += batch
    return sent


def assert_stops_cleanly(process):
    process.terminate()
    assert process.wait(60) == 0
    assert "MemoryError" not in process.stderr.read()


@pytest.mark.slow
def test_tiny_messages(tmp_path, capsys, limit=150 * MIB):
    with broker_process("--store", tmp_path, ulimit=f"-v {limit >> 10}") as (process, url):
        sent = fill_budget(url, "orders", "x", 1000)
        assert sent > limit // 3 // 2000
        assert receive(url, "orders") == "x"
        assert_stops_cleanly(process)
    with broker_process("--store", tmp_path, ulimit=f"-v {limit >> 10}") as (process, url):
        assert main(["purge", url, "orders"]) == 0
        assert str(sent - 1) in capsys.readouterr().out.replace(",", "")
        send(url, "orders", "accepted again")
        assert_stops_cleanly(process)


@pytest.mark.parametrize(
    "mode", [jmsish.DeliveryMode.PERSISTENT, pytest.param(jmsish.DeliveryMode.NON_PERSISTENT, marks=pytest.mark.slow)]
)
def test_largest_message_can_be_dead_lettered_beside_a_backlog(tmp_path, mode, limit=360 * MIB):
    config, largest = tmp_path / "broker.toml", bytes(MemoryBudget(None, limit).max_message_size - 1000)
    config.write_text("[queues.files]\nmax_delivery_attempts = 1\n")
    with broker_process("--store", tmp_path / "data", "--config", config, ulimit=f"-v {limit >> 10}") as (process, url):
        with pytest.raises(jmsish.JMSError, match="limits.max_memory"):
            send(url, "files", largest + bytes(1000))
        send(url, "files", largest, delivery_mode=mode, time_to_live=86400)
        fill_budget(url, "backlog", bytes(MIB), 2, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
        with jmsish.connect(url) as connection:
            session = connection.create_session(transacted=True)
            assert session.create_consumer("files").receive(60).body == largest
            session.rollback()
        assert receive(url, "DLQ") == largest
        assert_stops_cleanly(process)
