"""The ``--http`` option of the commands that run a worker, a relay or the broker."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec

import jmsish
from jmsish._util.extras import install_hint
from jmsish.cli.output import log_status
lazy from jmsish.monitoring.snapshot import HealthSource


def add_http_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--http", metavar="HOST:PORT", type=http_address, help="serve /livez, /readyz and /metrics on this address"
    )


def http_address(text: str) -> str:
    from jmsish.monitoring.server import parse_address

    try:
        parse_address(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


@contextmanager
def serve_http(address: str | None, *targets: HealthSource | jmsish.EmbeddedBroker) -> Iterator[None]:
    """Serve the probes and metrics of the targets in the block. Without an address, do nothing."""
    if address is None:
        yield
        return
    from jmsish.monitoring import MonitoringServer

    with MonitoringServer(address, *targets) as server:
        announce(server.url)
        yield


def announce(url: str) -> None:
    log_status(f"monitoring on {url}")
    if find_spec("prometheus_client") is None:
        log_status(f"only the probes are served; for /metrics, {install_hint('prometheus')}")
