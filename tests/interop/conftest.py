"""Broker fixtures, and the rules for skipping and distributing the interoperability tests."""

import os
from contextlib import ExitStack
from pathlib import Path

import pytest

import jmsish
from jmsish import EmbeddedBroker
from tests.interop import fetch
from tests.interop.brokers import SERVERS
from tests.interop.support import TIMEOUT
from tests.support.jms.hooks import pytest_pyfunc_call as pytest_pyfunc_call


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Skip a test whose prerequisites are missing. With JMSISH_CI=1, fail every test that would be skipped.

    Qpid Dispatch and qpidd are exempt, because no registry has them.
    """
    report = yield
    if os.environ.get("JMSISH_CI") == "1" and item.path.name not in ("test_dispatch.py", "test_qpidd.py"):
        if report.skipped and not hasattr(report, "wasxfail"):
            report.outcome = "failed"
            report.longrepr = f"skipped although JMSISH_CI=1: {call.excinfo and call.excinfo.value}"
    elif call.excinfo is not None and call.excinfo.errisinstance(fetch.Missing):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), item.location[1] + 1, str(call.excinfo.value))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    """Put all tests of a broker in one xdist group, so that it starts once."""
    for item in items:
        if Path(__file__).parent not in item.path.parents:
            continue
        item.add_marker(pytest.mark.interop)
        if item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(600))  # The first test of a peer also downloads and compiles it.
        if (name := _broker_name(item)) is not None:
            item.add_marker(pytest.mark.xdist_group(name))
        if item.get_closest_marker("extended_on_brokers"):
            item.add_marker(pytest.mark.extended)
    return (yield)


def _broker_name(item):
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    name = parameters.get("server") or parameters.get("broker_url")
    if name is not None:
        return name.partition(":")[0]
    return "artemis" if "artemis" in item.fixturenames else None


@pytest.fixture(scope="session")
def get_server(tmp_path_factory):
    """A function that returns a running broker by name. Brokers start on first use and are shared by all tests."""
    servers, errors = {}, {}

    def get(name):
        if name in errors:
            raise errors[name]
        if name not in servers:
            try:
                servers[name] = stack.enter_context(SERVERS[name](tmp_path_factory.mktemp(name)))
            except Exception as error:
                errors[name] = error
                raise
        servers[name].start()  # A failed test may have left it killed.
        return servers[name]

    with ExitStack() as stack:
        yield get


@pytest.fixture
def server(request, get_server):
    """The broker selected by `support.on_brokers`."""
    name, _, queue_type = request.param.partition(":")
    server = get_server(name)
    if name == "rabbitmq":
        server.queue_type = queue_type or "quorum"
    return server


@pytest.fixture(scope="session")
def artemis(get_server):
    """The URL of Artemis."""
    return get_server("artemis").url


@pytest.fixture(scope="module", params=["bundled", "artemis"])
def broker_url(request, get_server):
    """The URL of an embedded broker, then that of Artemis."""
    if request.param == "artemis":
        yield get_server("artemis").url
    else:
        with EmbeddedBroker() as broker:
            yield broker.listen().url


@pytest.fixture
def broker():
    with EmbeddedBroker() as broker:
        yield broker


@pytest.fixture(scope="module")
def url():
    """The broker for third-party clients: JMSISH_INTEROP_URL, or an embedded broker shared by the module."""
    if external := os.environ.get("JMSISH_INTEROP_URL"):
        yield external
    else:
        with EmbeddedBroker() as broker:
            yield broker.listen().url


@pytest.fixture
def connection(server):
    with jmsish.connect(server.url, send_timeout=TIMEOUT) as connection:
        yield connection


@pytest.fixture
def queue(server):
    return server.create_queue()
