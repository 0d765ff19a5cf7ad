"""The bind, unbind and rebind commands, and exchange management."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import jmsish
from tests.support.cli.commands import Run, RunFailing


@pytest.fixture
def broker() -> Iterator[jmsish.EmbeddedBroker]:
    """A broker with queues blue and green, and an exchange `orders` that routes key k to blue."""
    with jmsish.EmbeddedBroker() as broker:
        broker.declare_queue("blue")
        broker.declare_queue("green")
        broker.declare_exchange("orders", "topic").bind("blue", "k")
        yield broker


def bound(broker: jmsish.EmbeddedBroker, exchange: str = "orders") -> set[tuple[str, str]]:
    return {(binding.queue, binding.key) for binding in broker.exchange(exchange).bindings()}


def test_create_update_delete_exchange(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    assert run("create", broker.url, "exchange://news", "type=fanout", "alternate=amq.topic", "durable=true") == ""
    news = broker.exchange("news")
    assert (news.type, news.settings.alternate, news.settings.durable) == ("fanout", "amq.topic", True)
    run("update", broker.url, "exchange://news", "unroutable=reject", "alternate=")
    assert (news.settings.unroutable, news.settings.alternate) == ("reject", None)
    run("delete", broker.url, "exchange://news")
    assert news.is_deleted


def test_bind_and_unbind(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("bind", broker.url, "orders", "green", "eu.#")
    run("bind", broker.url, "exchange://orders", "queue://green")
    assert bound(broker) == {("blue", "k"), ("green", "eu.#"), ("green", "")}
    run("unbind", broker.url, "orders", "green", "eu.#")
    run("unbind", broker.url, "orders", "green")
    assert bound(broker) == {("blue", "k")}


def test_bind_exchange_to_exchange(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("bind", broker.url, "amq.fanout", "exchange://orders")
    (binding,) = broker.exchange("amq.fanout").bindings()
    assert (binding.kind, binding.queue) == ("exchange", "orders")
    run("unbind", broker.url, "amq.fanout", "exchange://orders")
    assert broker.exchange("amq.fanout").bindings() == []


def test_binding_arguments_use_json_types(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    arguments = ("x-match=all", "size=3", "eu=true", "colour=null", 'number="3"', "list=[1]")
    run("bind", broker.url, "amq.match", "green", *(word for text in arguments for word in ("--argument", text)))
    (binding,) = broker.exchange("amq.match").bindings()
    assert binding.arguments == {
        "x-match": "all", "size": 3, "eu": True, "colour": None, "number": "3", "list": "[1]"
    }  # fmt: skip
    run("bind", broker.url, "amq.match", "green", "--argument", "x-match=any", "--replace")
    (binding,) = broker.exchange("amq.match").bindings()
    assert binding.arguments == {"x-match": "any"}


def test_bindings_are_listed(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("bind", broker.url, "orders", "green", "#", "--argument", "x-filter-jms-selector=a = 1")
    run("send", broker.url, "orders/k", "-m", "hello")
    lines = run("list", broker.url).splitlines()
    start = next(number for number, line in enumerate(lines) if line.split()[0] == "binding")
    assert sorted(line.split(maxsplit=2) for line in lines[start + 1 : start + 3]) == [
        ["orders/blue/k", "1", "-"], ["orders/green/#", "0", '{"x-filter-jms-selector": "a = 1"}']
    ]  # fmt: skip
    (row,) = (line for line in lines if line.startswith("orders "))
    assert row.split() == ["orders", "topic", "2", "1", "1", "0", "0", "0"]
    entities = [json.loads(line) for line in run("list", broker.url, "--json").splitlines()]
    assert {each["identity"] for each in entities if each["type"] == "binding"} == {"orders/blue/k", "orders/green/#"}


REBINDS = {
    "switch.toml": """
[[remove]]
queue = "blue"
key = "k"
[[add]]
queue = "green"
key = "k"
arguments = { x-filter-jms-selector = "a = 1" }
""",
    "switch.json": '{"remove": [["blue", "k"]],'
    ' "add": [{"queue": "green", "key": "k", "arguments": {"x-filter-jms-selector": "a = 1"}}]}',
}


@pytest.mark.parametrize("name", REBINDS)
@pytest.mark.parametrize("source", ["file", "standard input"])
def test_rebind_applies_all_changes(
    broker: jmsish.EmbeddedBroker, run: Run, tmp_path: Path, name: str, source: str
) -> None:
    (tmp_path / name).write_text(REBINDS[name])
    if source == "file":
        output = run("rebind", broker.url, "orders", str(tmp_path / name))
    else:
        output = run("rebind", broker.url, "orders", "-", stdin=REBINDS[name])
    assert output == "1 added, 1 removed, 1 in total\n"
    (binding,) = broker.exchange("orders").bindings()
    assert (binding.queue, binding.key) == ("green", "k")
    assert binding.arguments == {"x-filter-jms-selector": "a = 1"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"add": [["green", "k"], ["nowhere", "k"]]}', "add[1]: there is no queue 'nowhere' (status 404)"),
        ('{"add": [["green", "k"]], "remove": [["green", "k"]]}', "remove[0] ('green', key 'k')"),
        ('{"added": []}', "unknown key 'added'"),
        ("{}", "is empty"),
        ("[1]", "unknown key '1'"),
        ("add = [", "switch:"),
        ('{"add": [', "switch:"),
    ],
)
def test_failed_rebind_changes_nothing(
    broker: jmsish.EmbeddedBroker, run_failing: RunFailing, tmp_path: Path, text: str, expected: str
) -> None:
    path = tmp_path / "switch"
    path.write_text(text)
    status, line = run_failing("rebind", broker.url, "orders", str(path))
    assert status == 1 and expected in line
    assert bound(broker) == {("blue", "k")}


def test_binding_errors(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    for arguments, status, expected in [
        (("bind", "orders", "nowhere"), 1, "no queue 'nowhere' (status 404)"),
        (("bind", "nowhere", "blue"), 1, "no exchange 'nowhere' (status 404)"),
        (("bind", "amq.match", "blue"), 1, "x-match"),
        (("bind", "orders", "blue", "k", "--argument", "x-filter-jms-selector=a"), 1, "(status 4"),
        (("unbind", "orders", "green", "k"), 1, "no such binding in 'orders' (status 404)"),
        (("bind", "orders", "topic://blue"), 2, "topic://blue"),
        (("bind", "orders", "blue", "--argument", "colour"), 2, "NAME=VALUE"),
        (("rebind", "orders", "no-such-file"), 1, "no-such-file: No such file"),
        (("create", "exchange://news"), 1, "exchange_type is missing"),
        (("create", "exchange://"), 2, "invalid destination"),
        (("purge", "exchange://orders"), 1, "PURGE is not supported for exchange"),
    ]:
        got, line = run_failing(arguments[0], broker.url, *arguments[1:])
        assert got == status and expected in line, arguments
    assert bound(broker) == {("blue", "k")}


def test_bind_times_out_on_frozen_exchange(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    with broker.exchange("orders").freeze():
        status, line = run_failing("bind", broker.url, "orders", "green", "k", "--timeout", "0")
    assert status == 1 and "frozen" in line and "(status 408)" in line
    assert bound(broker) == {("blue", "k")}


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("switch.json", " \n", "is empty: expected the lists 'add' and 'remove'"),
        ("switch.json", '```json\n{"add": []}\n```', "remove the Markdown code fence"),
        ("switch.json", '# Friday\n{"add": []}', "JSON has no comments"),
        ("switch.json", '{"add": [] /* Friday */}', "JSON has no comments"),
        ("switch", '// Friday\n{"add": []}', "JSON has no comments"),
        ("switch.json", "{“add”: []}", "replace the curly quotes"),
    ],
)
def test_error_in_a_json_file_names_its_cause(broker, run_failing, tmp_path, name, text, expected):
    (tmp_path / name).write_text(text, "utf-8")
    status, error = run_failing("rebind", broker.url, "orders", str(tmp_path / name))
    assert status == 1
    assert expected in error
