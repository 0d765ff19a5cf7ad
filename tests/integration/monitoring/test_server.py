"""The HTTP server itself, and the --http option."""

import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import jmsish
from jmsish.app.stacks import read_stack
from jmsish.monitoring import MonitoringServer, http, metrics
from tests.support.app import wait_for
from tests.support.docs.pages import ROOT
from tests.support.monitoring import fetch, probes, scrape
from tests.support.platforms import PythonProcess

ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}


@pytest.fixture
def server(broker):
    with MonitoringServer("127.0.0.1:0", broker) as server:
        yield server


def connect(server):
    return socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2])), timeout=60)


def test_server_is_read_only(server):
    assert [fetch(server.url, "/livez", method)[0] for method in ("POST", "PUT", "DELETE")] == [501] * 3
    assert fetch(server.url, "/livez?verbose", "HEAD") == (200, "")
    assert fetch(server.url, "/") == (404, "not found; use /livez, /readyz, /metrics\n")


def test_malformed_request_is_refused_quietly(server, capfd):
    with connect(server) as client, client.makefile("rb") as response:
        client.sendall(b"AMQP\x00\x01\x00\x00\r\n")
        assert b"400" in response.read()
    assert probes(server.url) == (200, 200)
    assert capfd.readouterr().err == ""


def test_slow_clients_are_displaced(server, broker, monkeypatch):
    monkeypatch.setattr(http._Handler, "timeout", None)
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(server)) for _ in range(2 * http.MAX_CONNECTIONS)]
        clients[-1].sendall(b"GET /metrics HTTP/1.1\r\nHost: ")
        assert probes(server.url) == (200, 200)
        assert clients[0].recv(1) == b""
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.send("q", "a")
        server.close()
        assert "jmsish-http-client" not in [thread.name for thread in threading.enumerate()]


def test_overlapping_scrapes_share_one_snapshot_and_do_not_delay_probes(server, monkeypatch):
    calls, release = [], threading.Event()
    monkeypatch.setattr(metrics, "render", lambda *targets: (calls.append(1), release.wait(60), b"slow")[2])

    def waiting():
        names = [frame.f_code.co_name for thread in threading.enumerate() for frame in read_stack(thread.ident)[1:2]]
        return names.count("result")

    with ThreadPoolExecutor(3) as pool:
        scrapes = [pool.submit(fetch, server.url, "/metrics") for _ in range(3)]
        wait_for(lambda: calls and waiting() >= 2)
        assert probes(server.url) == (200, 200)
        release.set()
        responses = {each.result() for each in scrapes}
        assert [(status, text.splitlines()[-1]) for status, text in responses] == [(200, "slow")]
    assert len(calls) == 1


def test_failed_scrape_is_logged_and_the_next_one_works(server, monkeypatch, caplog):
    monkeypatch.setattr(metrics, "render", lambda *targets: 1 / 0)
    assert fetch(server.url, "/metrics") == (500, "internal error; see the log\n")
    assert "ZeroDivisionError" in caplog.text
    monkeypatch.undo()
    assert fetch(server.url, "/metrics")[0] == 200


def test_probes_work_without_prometheus_client(server, monkeypatch):
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    assert probes(server.url) == (200, 200)
    status, text = fetch(server.url, "/metrics")
    assert status == 501
    assert 'pip install "prometheus-client' in text


@pytest.mark.parametrize("address", ["", "8081", ":8081", "localhost", "localhost:65536", "::1:80", "http://x:80"])
def test_invalid_address(address):
    with pytest.raises(ValueError, match="expected HOST:PORT"):
        MonitoringServer(address)


def test_invalid_targets(broker):
    with pytest.raises(TypeError, match="not str"):
        MonitoringServer("127.0.0.1:0", broker.url)
    with pytest.raises(ValueError, match="two brokers"):
        MonitoringServer("127.0.0.1:0", broker, jmsish.EmbeddedBroker())


def test_port_is_exclusive_until_closed(server):
    address = server.url.removeprefix("http://")
    fetch(server.url, "/livez")
    with pytest.raises(jmsish.ResourceAllocationError, match=f"cannot serve HTTP on {address}"):
        MonitoringServer(address)
    server.close()
    with MonitoringServer(address) as again:
        assert probes(again.url) == (200, 200)


@pytest.mark.parametrize(
    ("command", "series"),
    [(("broker", "--port", "0"), "jmsish_broker_connections"), (("worker", "billing"), "jmsish_worker_ready")],
)
def test_http_option(broker, tmp_path, command, series):
    (tmp_path / "billing.py").write_text(
        f"import jmsish\nworker = jmsish.Worker({broker.listen().url!r})\nworker.listener('q')(lambda body: None)\n"
    )
    arguments = ["-m", "jmsish", *command, "--http", "127.0.0.1:0"]
    options = {"cwd": tmp_path, "env": ENVIRONMENT, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with PythonProcess(arguments, text=True, **options) as process:
        try:
            url = next(line for line in process.stderr if "monitoring on" in line).split()[-1]
            wait_for(lambda: probes(url) == (200, 200))
            assert (series,) in scrape(url)
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()
