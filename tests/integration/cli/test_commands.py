"""The send, receive and browse commands, and error reporting."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli.main import COMMANDS, main
from tests.support.cli.commands import Run, RunFailing
from tests.support.jms.foreign import ForeignClient
from tests.support.relay import vacant_port


def test_lines_round_trip_in_order(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    report = "jmsish: sent 1 empty line(s) as messages\n"
    assert run("send", broker.url, "q", stdin="one\n\nthree: ü 日本\nno newline at the end", stderr=report) == ""
    assert (
        run("receive", broker.url, "q", "-n", "4", "--timeout", "5") == "one\n\nthree: ü 日本\nno newline at the end\n"
    )
    assert broker.queue("q").depth == 0


def test_send_file_lines_over_tcp(broker: jmsish.EmbeddedBroker, run: Run, tmp_path: Path) -> None:
    url = broker.listen().url
    (tmp_path / "lines").write_text("a\nb\n", encoding="utf-8")
    run("send", url, "queue://q", str(tmp_path / "lines"), "--count", "2")
    assert run("receive", url, "q", "-n", "4", "--timeout", "30") == "a\nb\na\nb\n"


def test_send_sends_each_message_argument(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", "-m", "one", "--message", "", "-m", "three", "--count", "2")
    assert [message.body for message in broker.queue("q").messages()] == ["one", "", "three"] * 2


def test_receive_stops_at_timeout(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", stdin="a\nb\n")
    assert run("receive", broker.url, "q", "--timeout", "0.1") == "a\nb\n"


def test_binary_file_round_trip(broker: jmsish.EmbeddedBroker, run: Run, tmp_path: Path) -> None:
    data = bytes(range(256)) * 1000
    (tmp_path / "photo").write_bytes(data)
    run("send", broker.url, "q", "--file", str(tmp_path / "photo"), "--count", "2")
    names = run("receive", broker.url, "q", "-n", "2", "--timeout", "5", "--file", str(tmp_path / "copy.bin")).split()
    assert names == [str(tmp_path / "copy.bin"), str(tmp_path / "copy-2.bin")]
    assert [Path(name).read_bytes() for name in names] == [data, data]


def test_send_file_as_text(broker: jmsish.EmbeddedBroker, run: Run, tmp_path: Path) -> None:
    (tmp_path / "text").write_bytes(b"two\nlines\n")
    run("send", broker.url, "q", "--file", str(tmp_path / "text"), "--text")
    (message,) = broker.queue("q").messages()
    assert isinstance(message, jmsish.TextMessage) and message.body == "two\nlines\n"


def test_json_bodies_properties_and_headers(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    headers = ["--header", "priority=9", "--header", "type=order", "--header", "correlation-id=c-1"]
    properties = ["--property", "colour=red", "--property", "weight:int=5"]
    run("send", broker.url, "q", "--json", *headers, *properties, stdin='{"item": "lamp", "pieces": 3}\n\n["x", 1]\n')
    lines = run("receive", broker.url, "q", "-n", "2", "--timeout", "5", "--json").splitlines()
    first, second = map(json.loads, lines)
    assert first["type"] == "MapMessage" and first["body"] == {"item": "lamp", "pieces": 3}
    assert second["type"] == "StreamMessage" and second["body"] == ["x", 1]
    assert first["properties"] == {"colour": "red", "weight": 5}
    assert first["headers"].items() >= {
        "priority": 9, "type": "order", "correlation-id": "c-1", "destination": "queue://q",
        "delivery-mode": "persistent", "redelivered": False, "delivery-count": 1,
    }.items()  # fmt: skip


def test_envelope_round_trip(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "old", "-m", "hello", "--property", "n:int=1", "--header", "type=greeting")
    lines = run("receive", broker.url, "old", "-n", "1", "--timeout", "5", "--json")
    with jmsish.EmbeddedBroker() as other:
        run("send", other.url, "new", "--envelope", stdin=lines)
        (message,) = other.queue("new").messages()
    assert (message.body, message.jms_type, message.properties["n"]) == ("hello", "greeting", 1)


def test_browse_does_not_consume(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", stdin="a\nb\nc\n")
    assert run("browse", broker.url, "q") == "a\nb\nc\n"
    assert run("browse", broker.url, "q", "-n", "2") == "a\nb\n"
    assert json.loads(run("browse", broker.url, "q", "-n", "1", "--json"))["headers"]["delivery-count"] == 1
    assert broker.queue("q").depth == 3


def test_transacted_send_is_atomic(broker: jmsish.EmbeddedBroker, run_failing: RunFailing, run: Run) -> None:
    status, error = run_failing("send", broker.url, "q", "--json", "--transacted", stdin=b'"good"\nbad\n')
    assert status == 1 and "line 2" in error
    assert broker.queue("q").depth == 0
    run("send", broker.url, "q", "--batch", "2", stdin="a\nb\nc\n")
    assert broker.queue("q").depth == 3


def test_receive_commit_and_rollback(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", stdin="a\nb\nc\n")
    assert run("receive", broker.url, "q", "-n", "2", "--timeout", "5", "--rollback") == "a\nb\n"
    assert broker.queue("q").depth == 3
    assert run("receive", broker.url, "q", "-n", "2", "--timeout", "5", "--transacted", "--batch", "2") == "a\nb\n"
    assert broker.queue("q").depth == 1


def test_prefetched_messages_keep_delivery_count(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", stdin="a\nb\nc\n")
    run("receive", broker.url, "q", "-n", "1", "--timeout", "5", "--prefetch", "10")
    left = [(message.body, message.delivery_count) for message in broker.queue("q").messages()]
    assert left == [("b", 1), ("c", 1)]


def test_too_few_messages_exits_1(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    status, error = run_failing("receive", broker.url, "q", "-n", "1", "--timeout", "0.1")
    assert status == 1 and "received 0 of 1" in error


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ([], "COMMAND"),
        (["sned"], "invalid choice, maybe you meant 'send'? (choose from"),
        (["user", "lst"], "invalid choice, maybe you meant 'list'?"),
        (["xyzzy"], "invalid choice (choose from"),
        (["send"], "URL"),
        (["receive", "vm://x", "q", "-n", "0"], "positive integer"),
        (["receive", "vm://x", "q", "--timeout", "soon"], "seconds"),
        (["receive", "vm://x", "q", "--batch", "2"], "--transacted"),
        (["receive", "vm://x", "http://q"], "destination"),
        (["browse", "vm://x", "topic://news"], "topic"),
        (["send", "vm://x", "q", "--property", "n:int=x"], "not a valid int"),
        (["send", "vm://x", "q", "file", "-m", "text"], "FILE"),
        (["send", "vm://x", "q", "--text"], "--file"),
        (["send", "vm://x", "q", "--json", "--envelope"], "--envelope"),
        (["broker", "--port", "70000"], "port"),
        (["send", "http://127.0.0.1", "q", "-m", "x"], "unknown scheme"),
        (["send", "amqp://127.0.0.1?jms.prefech=1", "q", "-m", "x"], "prefetch"),
        (["receive", "vm://x", "q", "--option", "prefetch=many"], "many"),
        (["demo", "--url", "nowhere"], "URL"),
        (["browse", "vm://x", "q", "--deep"], "--deep (see jmsish browse --help)"),
        (["freeze", "vm://x", "e", "--deep", "--", "true"], "--deep (see jmsish freeze --help)"),
        (["demo", "--url", "amqp://x", "--tcp"], "--url"),
        (["demo", "--trace", "0"], "--trace"),
        (["demo", "--trace", "9-5"], "--trace"),
        (["demo", "file", "--trace", "other"], "--trace"),
        (["demo", "--max-attempts", "0"], "positive integer"),
    ],
)
def test_usage_error_exits_2(arguments: list[str], words: str, run_failing: RunFailing) -> None:
    status, error = run_failing(*arguments)
    assert status == 2 and words in error


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["receive", "vm://nobody-is-called-so", "q"], "nobody-is-called-so"),
        (["send", "vm://x", "q", "--file", "/no/such/file"], "No such file"),
        (["demo", "/no/such/file"], "No such file"),
        (["broker", "--config", "/no/such/file"], "No such file"),
    ],
)
def test_failure_exits_1(arguments: list[str], words: str, run_failing: RunFailing) -> None:
    status, error = run_failing(*arguments)
    assert status == 1 and words in error


def test_refused_connection_names_address(run_failing):
    with vacant_port() as port:
        status, error = run_failing("send", f"amqp://127.0.0.1:{port}", "q", "-m", "x")
    assert status == 1 and f"127.0.0.1:{port}" in error


def test_selector_error_omits_caret(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    status, error = run_failing("receive", broker.url, "q", "--selector", "weight > AND 1", "--timeout", "1")
    assert status == 1 and "at position 10 of the selector (InvalidSelectorError)" in error and "^" not in error


def test_json_includes_dead_letter_details(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    broker.declare_queue("fragile", max_delivery_attempts=1, dead_letter="dead")
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(transacted=True)
        fragile = session.create_queue("fragile")
        session.create_producer(fragile).send("glass")
        session.commit()
        assert session.create_consumer(fragile).receive(timeout=5)
        session.rollback()
    printed = json.loads(run("browse", broker.url, "dead", "--json"))
    assert printed["body"] == "glass" and printed["dead-letter"]["time"] > 0
    details = {name: printed["dead-letter"][name] for name in ("from", "reason", "delivery-count", "times")}
    assert details == {"from": "fragile", "reason": "max-delivery-attempts", "delivery-count": 1, "times": 1}


def test_binary_input_is_rejected(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    status, error = run_failing("send", broker.url, "q", stdin=b"good\n\xff\x00\n")
    assert status == 1 and "UTF-8" in error


def test_debug_shows_the_traceback(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["demo", "/no/such/file", "--debug"]) == 1
    error = capfd.readouterr().err
    assert "Traceback" in error and error.splitlines()[-1].startswith("jmsish: ")


@pytest.mark.parametrize("command", ["", *COMMANDS])
def test_help_has_examples(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as end:
        main([command, "--help"] if command else ["--help"])
    assert end.value.code == 0
    assert f"jmsish {command}".strip() in capsys.readouterr().out.partition("examples:")[2]


def test_property_name_validation_can_be_disabled(broker, run, run_failing):
    command = ("send", broker.url, "q", "-m", "x", "--property", "x-request-id=7")
    assert "validatePropertyNames" in run_failing(*command)[1]
    run(*command, "--option", "validatePropertyNames=false")
    assert json.loads(run("browse", broker.url, "q", "--json"))["properties"] == {"x-request-id": "7"}


def test_browse_does_not_create_queue(broker, run_failing):
    status, error = run_failing("browse", broker.url, "typo")
    assert status == 1 and "no such queue: 'typo'" in error
    assert broker.queues() == []


def test_browse_needs_no_management_permission(run):
    group = {"users": ["ann"], "remote_hosts": ["*"], "sources": ["q"], "targets": ["q"]}
    with jmsish.EmbeddedBroker(config={"vhosts": {"$default": {"groups": {"staff": group}}}}) as broker:
        run("send", broker.url, "q", "-m", "x", "--username", "ann")
        assert run("browse", broker.url, "q", "--username", "ann") == "x\n"


def test_rejected_non_persistent_send_exits_1(broker, run_failing):
    broker.declare_queue("q", max_messages=1)
    status, error = run_failing("send", broker.url, "q", "--header", "delivery-mode=non-persistent", stdin=b"a\nb\n")
    assert status == 1 and "SendRejectedError" in error


@pytest.mark.parametrize("options", [(), ("--transacted",)])
@pytest.mark.parametrize(
    "payload", [b"\x00\x53\x77\xa1\x05ab", b"\x00\x53\x77\xa1\x01\xff"], ids=["truncated", "invalid"]
)
def test_unreadable_message_can_be_removed(broker, run, tmp_path, payload, options):
    with ForeignClient(SimpleNamespace(listener=broker.listen())) as client:
        client.put("q", payload)
    run("send", broker.url, "q", "-m", "good")
    saved = tmp_path / "saved"
    run(
        "receive", broker.url, "q", "-n", "1", "--timeout", "30", "--include-unreadable", "--file", str(saved), *options
    )
    assert saved.read_bytes().endswith(payload)
    assert [message.body for message in broker.queue("q").messages()] == ["good"]
