"""Follow the guides whose steps need a running worker."""

import re
import shlex

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.docs.pages import code_blocks


@pytest.fixture
def broker(tmp_path):
    config = tmp_path / "broker.toml"
    config.write_text(code_blocks("docs/how-to/deployment.md", "toml")[0], encoding="utf-8")
    with jmsish.EmbeddedBroker(config=config) as broker:
        yield broker


@pytest.fixture
def worker(broker):
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders", max_attempts=1)
    def fail(order: dict):
        raise KeyError("sofa") if "lines" in order else ValueError("no lines")

    return worker


def test_dead_letter_commands_print_the_documented_output(broker, worker, capsys):
    with worker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("orders", json={"id": 8, "lines": ["sofa"]})
        jms.send("orders", json={"id": 9})
        broker.queue("orders.dead").wait_for_depth(2)

    transcript = "".join(code_blocks("docs/how-to/dead-letters.md", "console"))
    for command, output in re.findall(r"\$ jmsish (.*)\n([^$]*)", transcript):
        assert main(shlex.split(re.sub(r"amqp://\S+", broker.url, command))) == 0
        assert capsys.readouterr().out == output

    broker.queue("orders.dead").wait_for_depth(0)
    assert [message.json()["id"] for message in broker.queue("orders").messages()] == [8, 9]
