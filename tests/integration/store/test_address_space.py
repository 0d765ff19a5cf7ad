"""Under `ulimit -v`, the default budget refuses sends before the broker runs out of memory."""

import socket
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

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


@pytest.mark.parametrize("mode", [jmsish.DeliveryMode.PERSISTENT, jmsish.DeliveryMode.NON_PERSISTENT])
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


def test_concurrent_uploads_and_downloads(tmp_path, limit=240 * MIB, clients=10):
    body = bytes(25 * MIB)

    def upload(_):
        with jmsish.connect(url) as connection:
            connection.create_session().create_producer("files").send(body)

    with broker_process("--store", tmp_path, ulimit=f"-v {limit >> 10}") as (process, url):
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(upload, range(clients)))
            assert all(pool.map(lambda _: receive(url, "files") == body, range(clients)))
        assert_stops_cleanly(process)


def test_concurrent_requests_with_huge_headers(limit=150 * MIB, clients=30):
    request = b"GET /livez HTTP/1.1\r\n" + (b"a: " + b"b" * 65_000 + b"\r\n") * 99 + b"\r\n"

    def status(_):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
            with suppress(OSError):  # on a busy machine, the server stops discarding before the end
                client.sendall(request)
            return client.recv(12)[9:]

    # Each request has a thread, whose stack counts as address space.
    ulimit = f"-v {limit >> 10}; ulimit -s 1024"
    with broker_process("--http", "127.0.0.1:0", ulimit=ulimit) as (process, _), ThreadPoolExecutor(clients) as pool:
        port = int(process.stderr.readline().rpartition(":")[2])
        assert set(pool.map(status, range(clients))) == {b"431"}
        assert_stops_cleanly(process)
