"""`jmsish move`, within one broker and between two."""

import re
import shlex
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.codec.message import AMQP_VALUE, encode_message
from tests.support.cli.commands import Run, RunFailing, bodies, dead_letter
from tests.support.jms.foreign import ForeignClient


def test_dead_letters_return_to_original_queue(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    dead_letter(broker, "red 1", "blue 2", "red 3")
    dead_letter(broker, "red 4", queue="others")
    broker.declare_queue("orders", max_delivery_attempts=0)
    assert run("move", broker.url, "dead") == "3 to queue://orders\n1 to queue://others\n"
    assert bodies(broker, "orders") == ["red 1", "blue 2", "red 3"] and bodies(broker, "others") == ["red 4"]
    (first, *_) = broker.queue("orders").messages()
    assert first.delivery_count == 1 and first.jms_priority == 7 and first.properties["colour"] == "red"
    assert broker.queue("dead").depth == 0


def test_selector_and_count(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    dead_letter(broker, "red 1", "blue 2", "red 3", "red 4")
    broker.declare_queue("kept")
    assert run("move", broker.url, "dead", "kept", "--selector", "colour = 'red'", "-n", "2") == "2 to queue://kept\n"
    assert bodies(broker, "kept") == ["red 1", "red 3"] and bodies(broker, "dead") == ["blue 2", "red 4"]


def test_batches_keep_order(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "q", stdin="".join(f"{number}\n" for number in range(25)))
    broker.declare_queue("r")
    assert run("move", broker.url, "q", "r", "--batch", "10") == "25 to queue://r\n"
    assert bodies(broker, "r") == [str(number) for number in range(25)]


def test_returning_messages_end_move(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    """A failing listener dead-letters the messages again during the move."""
    dead_letter(broker, "red 1", "red 2")
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.AUTO)
        consumer = session.create_consumer(session.create_queue("orders"))

        def fail(message: jmsish.Message) -> None:
            raise ValueError("processing failed")

        consumer.listener = fail
        moved = run("move", broker.url, "dead", "--batch", "1")
    count = int(moved.split()[0])
    assert 2 <= count <= 4


def test_expiration_is_kept(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        session.create_producer(session.create_queue("q")).send("mayfly", time_to_live=3600)
    broker.declare_queue("r")
    run("move", broker.url, "q", "r")
    (message,) = broker.queue("r").messages()
    assert 3590_000 < message.jms_expiration - message.jms_timestamp <= 3600_000


def test_unknown_target_leaves_message(broker: jmsish.EmbeddedBroker, run_failing: RunFailing, run: Run) -> None:
    run("send", broker.url, "q", stdin="a\n")
    status, line = run_failing("move", broker.url, "q")
    assert status == 1 and "is unknown; give TO" in line
    assert bodies(broker, "q") == ["a"]
    assert run_failing("move", broker.url, "q", "q")[0] == 2
    assert run_failing("move", broker.url, "topic://q", "r")[0] == 2


@pytest.mark.parametrize("message_id", [None, "ID:o'brien"])
def test_advice_selects_the_message_without_a_target(broker, run, run_failing, message_id):
    with jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer("dead")
        producer.disable_message_id = True
        producer.send("a", message_id=message_id)
        producer.send("b")
    advice = re.search(", and (.*) to move only this message", run_failing("move", broker.url, "dead")[1])[1]
    broker.declare_queue("orders")
    run("move", broker.url, "dead", "orders", *shlex.split(advice))
    assert bodies(broker, "orders") == ["a"]


def test_move_stops_at_deleted_original_queue(broker: jmsish.EmbeddedBroker, run: Run, run_failing: RunFailing) -> None:
    """Earlier messages move, later ones stay, and the error suggests a working selector."""
    dead_letter(broker, "red 1", "blue 2")
    with jmsish.connect(broker.url) as connection, connection.create_session(transacted=True) as session:
        temporary = session.create_temporary_queue()
        dead_letter_from_temporary(broker, session, temporary)
    dead_letter(broker, "red 3")
    broker.declare_queue("orders", max_delivery_attempts=0)
    status, output = run_failing("move", broker.url, "dead")
    assert status == 1 and "no longer exists" in output and "--selector \"JMSMessageID = 'ID:" in output
    assert bodies(broker, "orders") == ["red 1", "blue 2"] and bodies(broker, "dead") == ["lost", "red 3"]
    selector = output.split('--selector "')[1].split('"')[0]
    broker.declare_queue("kept")
    assert run("move", broker.url, "dead", "kept", "--selector", selector) == "1 to queue://kept\n"
    assert run("move", broker.url, "dead") == "1 to queue://orders\n"


def dead_letter_from_temporary(
    broker: jmsish.EmbeddedBroker, session: jmsish.Session, temporary: jmsish.TemporaryQueue
) -> None:
    broker.declare_queue(temporary.name, max_delivery_attempts=1, dead_letter="dead")
    session.create_producer(temporary).send("lost", priority=7)
    session.commit()
    consumer = session.create_consumer(temporary)
    assert consumer.receive(timeout=30) is not None
    session.rollback()
    consumer.close()


def test_queue_names_are_escaped(broker: jmsish.EmbeddedBroker, run: Run, run_failing: RunFailing) -> None:
    name = "or\x1b]0;mine\x07ders\nnone"
    dead_letter(broker, "red 1", queue=name)
    broker.declare_queue(name, max_delivery_attempts=0)
    assert run("move", broker.url, "dead") == "1 to queue://or\\u001b]0;mine\\u0007ders\\u000anone\n"
    assert "or\\u001b]0;mine\\u0007ders\\u000anone" in run("list", broker.url)
    assert "\x1b" not in run_failing("delete", broker.url, "no\x1bwhere")[1]


@pytest.fixture
def other():
    with jmsish.EmbeddedBroker() as broker:
        yield broker


def test_to_url_keeps_content_and_order(broker, other, run):
    extras = ("--header", "priority=7", "--header", "correlation-id=c", "--property", "n:long=1")
    run("send", broker.url, "q", "--json", *extras, stdin='{"a": [1]}\n"b"\n"c"\n')
    other.declare_queue("q")
    assert run("move", broker.url, "q", "--to-url", other.url, "-n", "2") == "2 to queue://q\n"
    assert (bodies(other, "q"), bodies(broker, "q")) == ([{"a": [1]}, "b"], ["c"])
    first = next(other.queue("q").messages())
    assert (first.jms_priority, first.jms_correlation_id, type(first.properties["n"])) == (7, "c", jmsish.Long)


@pytest.mark.parametrize("mode", ["persistent", "non-persistent"])
@pytest.mark.parametrize("overflow", ["reject", "block"])
@pytest.mark.parametrize("remote", [False, True])
def test_full_target_loses_nothing(broker, other, run, run_failing, remote, overflow, mode):
    target = other if remote else broker
    target.declare_queue("full", max_messages=2, overflow=overflow)
    run("send", broker.url, "q", "--header", f"delivery-mode={mode}", stdin="a\nb\nc\nd\ne\n")
    options = ("--to-url", other.url) if remote else ("--batch", "2")
    status, _ = run_failing(
        "move", broker.url, "q", "full", "--timeout", "1" if overflow == "block" else "30", *options
    )
    assert status == 1
    assert bodies(target, "full") + bodies(broker, "q") == list("abcde")
    if remote:
        assert {message.delivery_count for message in broker.queue("q").messages()} == {1}


@pytest.mark.parametrize("remote", [False, True])
def test_missing_target_uses_no_delivery_attempt(run, run_failing, remote):
    config = {"policy": {"auto_create": False}, "queues": {"q": {"max_delivery_attempts": 1}}}
    with jmsish.EmbeddedBroker(config=config) as broker:
        run("send", broker.url, "q", "-m", "a")
        status, error = run_failing("move", broker.url, "q", "typo", *(("--to-url", broker.url) if remote else ()))
        assert status == 1 and "typo" in error and bodies(broker, "q") == ["a"]


@pytest.mark.parametrize("remote", [False, True])
def test_malformed_message_stops_the_move_and_stays_queued(broker, run, run_failing, tmp_path, remote):
    malformed, saved = b"\x00\x53\x77\xa1\x01\xff", tmp_path / "saved"
    run("send", broker.url, "q", "-m", "a")
    with ForeignClient(SimpleNamespace(listener=broker.listen())) as client:
        client.put("q", malformed)
    run("send", broker.url, "q", "-m", "b")
    broker.declare_queue("r")
    move = ("move", broker.url, "q", "r", *(("--to-url", broker.url) if remote else ()))
    status, error = run_failing(*move)
    assert status == 1 and "--include-unreadable" in error
    assert (bodies(broker, "r"), broker.queue("q").depth) == (["a"], 2)
    run("receive", broker.url, "q", "-n", "1", "--include-unreadable", "--file", str(saved))
    assert saved.read_bytes().endswith(malformed)
    run(*move)
    assert bodies(broker, "r") == ["a", "b"]


def test_broker_without_transactions(run, run_failing):
    with jmsish.EmbeddedBroker(profile="rabbitmq", config={"queues": {"q": {}, "r": {}}}) as broker:
        run("send", broker.url, "q", stdin="a\nb\n")
        status, warning = run_failing("move", broker.url, "q", "r")
        assert status == 0 and "no transactions" in warning
        assert (bodies(broker, "q"), bodies(broker, "r")) == ([], ["a", "b"])


def test_to_url_onto_same_queue_terminates(broker, run, run_failing):
    run("send", broker.url, "q", stdin="a\nb\n")
    assert run_failing("move", broker.url, "q", "--to-url", broker.url)[0] == 1
    assert bodies(broker, "q") == ["a", "b"]


def test_target_has_separate_credentials(broker, run, run_failing, monkeypatch):
    run("send", broker.url, "q", "-m", "a")
    with jmsish.EmbeddedBroker(config={"users": {"ann": {"password": "secret"}}}) as target:
        target.declare_queue("q")
        command = ("move", broker.url, "q", "--to-url", target.listen().url)
        assert run_failing(*command, "--username", "ann", "--password", "secret")[0] == 1
        monkeypatch.setenv("JMSISH_TO_PASSWORD", "secret")
        run(*command, "--to-username", "ann")
        assert bodies(target, "q") == ["a"]


@pytest.mark.parametrize("remote", [False, True])
def test_mistyped_source_is_not_created(broker, run_failing, remote):
    broker.declare_queue("orders")
    status, line = run_failing("move", broker.url, "ordres", "new", *(("--to-url", broker.url) if remote else ()))
    assert (status, line) == (1, "jmsish: no such queue: 'ordres'; did you mean 'orders'?\n")
    assert [queue.name for queue in broker.queues()] == ["orders"]


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("source", ["DLQ", "mail.dead", "failed", "expired"])
def test_missing_dead_letter_queue_has_nothing_to_move(broker, run_failing, source, remote):
    broker.declare_queue("q", dead_letter="failed", expiry_address="expired")
    result = run_failing("move", broker.url, source, *(("--to-url", broker.url) if remote else ()))
    assert result == (0, f"jmsish: nothing to move on queue://{source}\n")
    assert [queue.name for queue in broker.queues()] == ["q"]


def test_mistyped_dead_letter_queue_gets_a_suggestion(broker, capfd):
    broker.declare_queue("orders.dead")
    assert main(["move", broker.url, "ordres.dead"]) == 0
    assert "did you mean 'orders.dead'?" in capfd.readouterr().err


@pytest.mark.parametrize("remote", [False, True])
def test_created_target_is_reported(broker, run, run_failing, remote):
    run("send", broker.url, "dead", "-m", "a")
    broker.declare_queue("orders")
    status, line = run_failing("move", broker.url, "dead", "ordres", *(("--to-url", broker.url) if remote else ()))
    assert (status, line) == (0, "jmsish: created the queue 'ordres', which did not exist; did you mean 'orders'?\n")
    assert bodies(broker, "ordres") == ["a"]


def test_recreated_original_queue_is_reported(broker, run_failing):
    dead_letter(broker, "red 1")
    broker.delete_queue("orders")
    assert run_failing("move", broker.url, "dead") == (0, "jmsish: created the queue 'orders', which did not exist\n")


def test_exchange_as_target_is_not_reported_as_created(broker, run):
    run("send", broker.url, "q", "-m", "a")
    assert run("move", broker.url, "q", "amq.fanout", "--allow-discard") == "1 to queue://amq.fanout\n"


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("target", ["topic://news", "amq.fanout"])
def test_messages_stay_if_nobody_subscribes(broker, run, target, is_remote):
    run("send", broker.url, "q", "-m", "a")
    command = ["move", broker.url, "q", target, *(["--to-url", broker.url] if is_remote else [])]
    assert main(command) == 1
    assert bodies(broker, "q") == ["a"]
    assert main([*command, "--allow-discard"]) == 0
    assert bodies(broker, "q") == []


def test_exchange_takes_the_messages_under_the_name_that_the_error_gives(broker, run, run_failing):
    run("send", broker.url, "q", "-m", "a")
    broker.declare_queue("copies")
    broker.exchange("amq.fanout").bind("copies")
    assert "give 'topic://amq.fanout' as TO" in run_failing("move", broker.url, "q", "amq.fanout")[1]
    run("move", broker.url, "q", "topic://amq.fanout")
    assert bodies(broker, "copies") == ["a"]


@pytest.mark.parametrize(
    "limits", [{"may_manage": False}, {"may_manage": True, "max_sessions": 1}, {"may_manage": True, "max_receivers": 1}]
)
def test_move_needs_no_permissions_for_its_checks(run, limits):
    group = {"users": ["*"], "remote_hosts": ["*"], "sources": ["q"], "targets": ["q", "r"], **limits}
    config = {"queues": {"q": {}, "r": {}}, "vhosts": {"$default": {"groups": {"all": group}}}}
    with jmsish.EmbeddedBroker(config=config) as broker:
        run("send", broker.url, "q", "-m", "a")
        assert run("move", broker.url, "q", "r") == "1 to queue://r\n"


def test_extra_routing_keys_are_dropped(broker, run):
    broker.declare_queue("r")
    with ForeignClient(SimpleNamespace(listener=broker.listen())) as client:
        client.put("q", encode_message(annotations={"x-cc": ["audit"], "x-opt-kept": 1}, body=(AMQP_VALUE, "a")))
    run("move", broker.url, "q", "r")
    (message,) = broker.queue("r").messages()
    assert "x-cc" not in message.annotations
    assert message.annotations["x-opt-kept"] == 1


def test_move_goes_on_when_the_broker_waits_for_the_commit(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    broker.declare_queue("q", group_window=1)
    broker.declare_queue("r")
    for group in "abc":
        run("send", broker.url, "q", "-m", group, "--count", "3", f"--property=JMSXGroupID={group}")
    assert run("move", broker.url, "q", "r") == "9 to queue://r\n"


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(
    ("options", "remark"),
    [
        ((), "jmsish: messages remain on queue://q: 1 delayed, 1 held by other consumers\n"),
        (
            ("--selector", "TRUE"),
            "jmsish: messages remain on queue://q, and may match: 1 delayed, 1 held by other consumers\n",
        ),
        (("-n", "1"), ""),
    ],
)
def test_move_says_what_it_has_left(broker: jmsish.EmbeddedBroker, run: Run, is_remote, options, remark) -> None:
    broker.declare_queue("r")
    run("send", broker.url, "q", "-m", "held", "-m", "ready")
    run("send", broker.url, "q", "-m", "delayed", "--header", "delivery-delay=3600")
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        assert session.create_consumer("q", prefetch=0).receive(timeout=30).body == "held"
        run("move", broker.url, "q", "r", *options, *["--to-url", broker.url] * is_remote, stderr=remark)
    assert bodies(broker, "r") == ["ready"]


def test_move_says_that_another_consumer_has_the_sole_right(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    broker.declare_queue("q", exclusive_consumer=True)
    broker.declare_queue("r")
    run("send", broker.url, "q", "-m", "a")
    remark = "jmsish: messages remain on queue://q, which the broker did not deliver to this command\n"
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_consumer("q", prefetch=0)
        run("move", broker.url, "q", "r", stderr=f"jmsish: nothing to move on queue://q\n{remark}")
