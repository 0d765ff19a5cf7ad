"""`jmsish demo --url` and the examples of sessions on real brokers."""

import subprocess
import sys

import pytest

from tests.interop.lab.rows import run_demo
from tests.interop.support import ROOT, on_brokers


@pytest.fixture(params=["native", "proton"])
def engine(request, monkeypatch):
    if request.param == "proton":
        pytest.importorskip("proton", reason="needs the proton extra")
    monkeypatch.setenv("JMSISH_ENGINE", request.param)
    return request.param


@on_brokers("artemis")
@pytest.mark.parametrize("name", ["commit_and_rollback", "client_acknowledge", "transacted_worker"])
def test_example_prints_the_same_as_on_the_bundled_broker(server, engine, name):
    command = [sys.executable, ROOT / "examples" / f"{name}.py"]
    # Only the bundled broker has an engine to name.
    expected = subprocess.check_output(command, text=True).removeprefix(f"broker engine: {engine}\n")
    assert subprocess.check_output([*command, server.url], text=True) == expected


@on_brokers("artemis")
@pytest.mark.parametrize("arguments", [[], ["--aio"]], ids=["sync", "aio"])
def test_demo_keeps_order_and_delivery_counts(server, engine, arguments):
    summary = run_demo(server, *arguments)
    assert summary["holds"] and summary["connections_cut"] == 1
    assert summary["left_over"] == summary["out_of_order"] == summary["wrong_count"] == 0


@pytest.mark.extended
@on_brokers("classic")
@pytest.mark.parametrize("arguments", [[], ["--limit", "100"]], ids=["all", "limit"])
def test_demo_loses_nothing(server, arguments):
    """Order is not checked, because the demo has two consumers and Classic does not move messages between them."""
    summary = run_demo(server, *arguments)
    assert summary["lost"] == summary["doubled"] == summary["left_over"] == 0
