"""Follow the guides whose steps need a running worker."""

import re
import shlex
from functools import partial

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import wait_for
from tests.support.cli.subscriptions import unique
from tests.support.docs.pages import code_blocks, hide_ids_and_times
from tests.support.scenarios.manual_scenarios import ManualScenarios

DEAD_LETTERS = "docs/how-to/dead-letters.md"


@pytest.fixture
def broker(tmp_path):
    config = tmp_path / "broker.toml"
    config.write_text(code_blocks("docs/bundled-broker/running.md", "toml")[0], encoding="utf-8")
    with jmsish.EmbeddedBroker(config=config) as broker:
        yield broker


@pytest.fixture
def worker(broker):
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders", max_attempts=1)
    def fail(order: dict):
        raise KeyError("sofa") if "lines" in order else ValueError("no lines")

    return worker


def test_dead_letter_commands_work_as_documented(broker, worker, capsys):
    def run(command):
        assert main(shlex.split(re.sub(r"amqp://\S+", broker.url, command))) == 0
        return capsys.readouterr()

    with worker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("orders", json={"id": 8, "lines": ["sofa"]})
        jms.send("orders", json={"id": 9})
        broker.queue("orders.dead").wait_for_depth(2)

    for command, output in re.findall(r"\$ jmsish (.*)\n([^$]*)", "".join(code_blocks(DEAD_LETTERS, "console"))):
        printed, lines = run(command), hide_ids_and_times(output)
        assert printed.out.splitlines() == [line for line in lines if not line.startswith("jmsish: ")]
        errors = hide_ids_and_times(printed.err)
        assert errors == [line for line in lines if line.startswith("jmsish: ")]

    assert [order.json()["id"] for order in broker.queue("orders").messages()] == [8]


class TestManual(ManualScenarios):
    @pytest.fixture
    def url(self, broker):
        return broker.url

    @pytest.fixture
    def create_queue(self, broker):
        return lambda: broker.declare_queue(unique("queue")).name


def test_bad_messages_of_a_read_only_feed_are_skipped_logged_and_counted(monkeypatch, capsys, caplog):
    prometheus = pytest.importorskip("prometheus_client")
    registry = prometheus.CollectorRegistry()
    monkeypatch.setattr(prometheus, "Counter", partial(prometheus.Counter, registry=registry))
    [recipe] = [block for block in code_blocks("docs/how-to/retries.md", "python") if "skip_bad_messages" in block]
    with jmsish.EmbeddedBroker() as broker:
        with jmsish.JMSTemplate(broker.url) as jms:
            for body in ("not\nJSON", b"\xff", "[]", "{}", '{"station": "EGLL"}'):
                jms.send("forecasts", body)
        broker.policy.declare_group("$default", "readers", users=["*"], remote_hosts=["*"], sources=["forecasts"])
        feed = broker.queue("forecasts")

        without_middleware = jmsish.Worker(broker.url)

        @without_middleware.listener("forecasts")
        def record(forecast: dict): ...

        with without_middleware:
            wait_for(lambda: "forecasts.dead" in (without_middleware.health.problem or ""))
        assert feed.depth == 5

        worker = jmsish.Worker(broker.url)
        exec(recipe, {"jmsish": jmsish, "worker": worker})
        with worker:
            feed.wait_for_depth(0)

    assert capsys.readouterr().out == "forecast for EGLL\n"
    count = partial(registry.get_sample_value, "feed_skipped_total")
    assert (count({"error": "MessageFormatError"}), count({"error": "KeyError"})) == (3, 1)
    bodies = [line.partition("': ")[2] for line in caplog.messages if line.startswith("skipping message")]
    assert bodies == [r"'not\nJSON'", r"b'\xff'", "'[]'", "'{}'"]


def test_worker_and_template_outlast_the_failover_attempts(caplog):
    with jmsish.EmbeddedBroker() as broker:
        url = f"failover:({broker.url})?failover.maxReconnectAttempts=1"
        worker = jmsish.Worker(url)
        worker.listener("orders")(lambda message: None)
        with worker, jmsish.JMSTemplate(url) as jms, jmsish.connect(url) as connection:
            errors = []
            connection.exception_listener = errors.append
            jms.ping()
            broker.stop()
            with pytest.raises(jmsish.ConnectionLostError):
                jms.ping()
            wait_for(lambda: errors and caplog.text.count("could not connect") > 5)  # more than all three are allowed

            broker.start()
            jms.send("orders", "lamp")
            wait_for(lambda: worker.health.processed == 1)
            with pytest.raises(jmsish.ConnectionLostError):
                connection.create_session()
