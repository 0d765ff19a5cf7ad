"""The fixtures keep a worker's engine, and open the test's broker to other clients."""

import pytest

from tests.support.docs.pages import PYTEST, run_python
from tests.support.engine.markers import needs_proton

PREAMBLE = """
import asyncio
import sys

import pytest

import jmsish
from jmsish.testing.parts import list_connections

@pytest.fixture(params=[jmsish.Worker, jmsish.aio.Worker])
def engine_of(request, jms_worker):
    async def run_async(worker):
        async with worker:
            return list_connections(worker)[0].engine

    def run(*url, **options):
        worker = jms_worker(request.param(*url, **options))
        worker.listener("orders")(lambda order: None)
        if request.param is jmsish.aio.Worker:
            return asyncio.run(run_async(worker))
        with worker:
            return list_connections(worker)[0].engine

    return run
"""

KEPT = """
def test_default(engine_of):
    assert engine_of() == "native"

def test_keyword(engine_of):
    assert engine_of(engine="proton") == "proton"

def test_production_url(engine_of):
    assert engine_of("vm://production?jms.engine=proton") == "proton"

@pytest.mark.jms_connection(engine="native")
def test_mark_comes_first(engine_of):
    assert engine_of(engine="proton") == "native"
"""

OPTION = """
def test_option(engine_of):
    assert engine_of() == "proton"
"""

WITHOUT_PROTON = """
sys.modules["proton"] = None

def test_proton_worker(engine_of, caplog):
    assert engine_of(engine="proton") == "native"
    [line] = caplog.messages
    assert "native engine" in line
    assert "pip install" in line

@pytest.mark.jms_connection(engine="proton")
def test_mark(engine_of):
    assert engine_of() == "native"

def test_native_worker(engine_of, caplog):
    assert engine_of() == "native"
    assert caplog.messages == []
"""

TCP = """
def test_same_broker(jms_tcp_url, jms_broker):
    assert jms_tcp_url.startswith("amqp://127.0.0.1:")
    with jmsish.JMSTemplate(jms_tcp_url) as template:
        template.send("orders", "lamp")
    assert jms_broker.queue("orders").depth == 1

def test_harness(jms_tcp_url, jms_harness):
    with jmsish.JMSTemplate(jms_tcp_url) as template:
        template.send("orders", "lamp")
    assert [order.body for order in jms_harness.sent("orders")] == ["lamp"]

def test_other_tests_open_no_port(jms_broker):
    assert jms_broker.listeners == ()
"""


@pytest.fixture
def run_suite(tmp_path, monkeypatch):
    monkeypatch.delenv("JMSISH_ENGINE", raising=False)
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)

    def run(tests, *options):
        (tmp_path / "test_suite.py").write_text(PREAMBLE + tests)
        return run_python(*PYTEST, "--rootdir=.", "-W", "error", *options, "test_suite.py", cwd=tmp_path).stdout

    return run


@needs_proton
def test_worker_keeps_its_engine(run_suite):
    assert "8 passed" in run_suite(KEPT)


@needs_proton
def test_pytest_option_reaches_the_worker(run_suite):
    assert "2 passed" in run_suite(OPTION, "--jms-engine=proton")


def test_without_proton_the_worker_runs_natively_and_says_so(run_suite):
    assert "6 passed" in run_suite(WITHOUT_PROTON)


def test_tcp_url_leads_to_the_broker_of_the_test(run_suite):
    assert "3 passed" in run_suite(TCP)
