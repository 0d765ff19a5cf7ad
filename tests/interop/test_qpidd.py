"""The client on the Qpid C++ broker. QPIDD_URL names a scratch broker with the default settings and no login."""

import os
import re
from contextlib import closing

import pytest

import jmsish
from tests.interop.brokers.qpidd import QpiddAdmin
from tests.interop.support import ROOT, drain_queue, fill, wait_until
from tests.support.cli.subscriptions import unique
from tests.support.scenarios.qpidd_scenarios import QpiddScenarios
from tests.support.scenarios.replay_scenarios import ReplayScenarios
from tests.support.scenarios.replay_scenarios import advance_clients_clock as advance_clients_clock

pytestmark = pytest.mark.skipif(not os.environ.get("QPIDD_URL"), reason="QPIDD_URL does not name a running qpidd")


@pytest.fixture
def url():
    return os.environ["QPIDD_URL"]


@pytest.fixture
def admin(url):
    with closing(QpiddAdmin(url)) as admin:
        yield admin


@pytest.fixture
def create_queue(admin):
    def create(settings=None):
        name = unique("queue")
        admin.declare_queue(name, settings)
        return name

    return create


class TestQpidd(QpiddScenarios, ReplayScenarios):
    pass


@pytest.mark.parametrize("concurrency", [1, 2], ids=["transacted", "acknowledging"])
def test_full_queue_pauses_the_worker(url, create_queue, concurrency):
    orders = create_queue()
    full = create_queue({"qpid.max_count": 1, "qpid.flow_stop_count": 0, "qpid.flow_stop_size": 0})
    fill(url, full, ["earlier"])
    fill(url, orders, ["order"])
    worker = jmsish.Worker(url)

    @worker.listener(orders, concurrency=concurrency, max_attempts=1, dead_letter=create_queue())
    def forward(body: str, context):
        context.send(full, body)

    with worker:
        wait_until(lambda: worker.health.paused, "the pause")
        assert drain_queue(url, full, 2) == ["earlier", "order"]
    assert (worker.health.dead_lettered, drain_queue(url, orders)) == (0, [])


def test_refused_commit_pauses_the_worker(url, create_queue):
    """Flow control does not hold back a transaction's sends, so qpidd refuses the commit and disconnects."""
    orders = create_queue()
    full = create_queue({"qpid.max_count": 10})
    fill(url, full, ["earlier"] * 7)
    fill(url, orders, ["order"])
    worker = jmsish.Worker(url)
    calls = []

    @worker.listener(orders, max_attempts=1, dead_letter=create_queue())
    def overfill(body: str, context):
        calls.append(body)
        for _ in range(4):
            context.send(full, body)

    with worker:
        wait_until(lambda: len(calls) >= 3, "two refused commits")
        assert worker.health.paused
        assert drain_queue(url, full, 11) == ["earlier"] * 7 + ["order"] * 4
    assert (worker.health.dead_lettered, drain_queue(url, orders)) == (0, [])


def test_first_example_of_the_readme(url, admin, capsys):
    admin.declare_queue("orders")
    example = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"), re.DOTALL)[1]
    exec(example.replace("broker.url", repr(url)), {})
    assert re.findall(r"got (\w+)", capsys.readouterr().out) == ["m1", "m1", "m2", "m3"]
    assert drain_queue(url, "orders") == []
