"""Header limits, compression and printable metrics."""

import gzip
import socket
import sys
from contextlib import closing
from http.client import HTTPConnection
from itertools import count

import pytest

import jmsish
from jmsish.monitoring import MonitoringServer, metrics
from jmsish.monitoring.http import MAX_HEADER_BYTES
from tests.support.monitoring import fetch, scrape

NAMES = [
    "\x1b]0;title\x07",
    "a\rb",
    "a\nb",
    "\x9b31m",
    "\u202egnp",
    r"\u001b]0;title\u0007",
    r"\u005cu001b",
    r"C:\users",
]


@pytest.fixture(scope="module")
def url():
    with jmsish.EmbeddedBroker(config={"queues": {name: {} for name in NAMES}}) as broker:
        worker = jmsish.Worker(broker.url)
        worker.listener(NAMES[0])(lambda message: None)
        with worker, MonitoringServer("127.0.0.1:0", broker, worker) as server:
            yield server.url


def status_with_headers(url, headers):
    with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])), timeout=60) as client:
        client.sendall(b"GET /livez HTTP/1.1\r\n" + headers)
        with client.makefile("rb") as response:
            return int(response.readline().split()[1])


def header(size):
    return b"a: ".ljust(size - 2, b"b") + b"\r\n"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        pytest.param(header(MAX_HEADER_BYTES - 2) + b"\r\n", 200, id="at the limit"),
        pytest.param(header(MAX_HEADER_BYTES - 1) + b"\r\n", 431, id="one more"),
        pytest.param(header(1000) * 40, 431, id="unfinished"),
        pytest.param(header(65_000) * 30 + b"\r\n", 431, id="more than the socket holds"),
    ],
)
def test_large_headers_are_refused(url, headers, status):
    assert status_with_headers(url, headers) == status


@pytest.mark.parametrize(
    ("accepted", "is_compressed"),
    [("gzip", True), ("br, GZIP;q=0.5, zstd", True), ("gzip; q=1.0", True), ("gzip;q=0", False), ("gzip;q=0.00", False),
     ("identity", False), ("notgzip", False)],
)  # fmt: skip
def test_metrics_are_compressed_on_request(url, accepted, is_compressed):
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=60)) as client:
        client.request("GET", "/metrics", headers={"Accept-Encoding": accepted})
        response = client.getresponse()
        body = response.read()
    assert response.getheader("Content-Encoding") == ("gzip" if is_compressed else None)
    assert b"jmsish_queue_depth" in (gzip.decompress(body) if is_compressed else body)


def test_metrics_have_no_control_characters(url):
    page = fetch(url, "/metrics")[1]
    assert page.replace("\n", "").isprintable()
    assert any("destination=" in line and r"\\u001b]0;title" in line for line in page.splitlines())


def test_escaped_names_stay_distinct(url):
    labels = {key[1] for key in scrape(url) if key[0] == "jmsish_queue_enqueued_total"}
    assert len(labels) >= len(NAMES)
    assert {"a\nb", r"C:\users", r"a\u000db"} <= labels


def cost_of_scrape(queues):
    """Return the function calls and the bytes of a scrape."""
    calls = count()
    with jmsish.EmbeddedBroker(config={"queues": {f"q{number:04}": {} for number in range(queues)}}) as broker:
        sys.setprofile(lambda *event: next(calls))
        try:
            size = len(metrics.render([], broker))
        finally:
            sys.setprofile(None)
    return next(calls), size


def test_scrape_grows_linearly_with_the_queues():
    for small, large in zip(cost_of_scrape(100), cost_of_scrape(500), strict=True):
        assert large < 5 * small
