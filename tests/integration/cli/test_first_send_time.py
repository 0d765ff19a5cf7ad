"""A dead letter keeps the time of its first send through failures and moves, and no other message inherits it."""

import pytest

import jmsish
from jmsish._api.arguments import OriginalIdentity
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, run_until, take

NAME = "jmsish_original_timestamp"
SENT_AT = 1_700_000_000_123


def send(broker, queue, timestamp=SENT_AT, **properties):
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send(queue, "placed", message_id=OriginalIdentity("ID:7", timestamp), properties=properties)


def fail_in_worker(broker, queue, retry="hold"):
    worker = jmsish.Worker(broker.url)

    @worker.listener(queue, dead_letter="failed", max_attempts=2, backoff=0, retry=retry)
    def fail(body: str):
        raise KeyError(body)

    run_until(worker, dead_lettered=1)


def fail_after_requeue(broker, queue):
    fail_in_worker(broker, queue, "requeue")


def fail_in_broker(broker, queue):
    broker.declare_queue(queue, max_delivery_attempts=1, dead_letter="failed")
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(transacted=True)
        session.create_consumer(queue).receive(TIMEOUT)
        session.rollback()
    broker.declare_queue(queue)


def move(broker, source, target):
    assert main(["move", broker.url, source, target]) == 0


@pytest.mark.parametrize("fail", [fail_in_worker, fail_after_requeue, fail_in_broker])
@pytest.mark.parametrize("second_queue", ["in", "in.retry"])
def test_time_survives_two_failures_and_their_replays(broker, fail, second_queue):
    send(broker, "in")
    for queue in ("in", second_queue):
        fail(broker, queue)
        move(broker, "failed", second_queue)
    [replayed] = take(broker.url, second_queue)
    assert replayed.properties[NAME] == SENT_AT
    assert replayed.jms_timestamp > SENT_AT


@pytest.mark.parametrize("fail", [fail_in_worker, fail_in_broker])
def test_browse_shows_the_time(broker, fail, capfd):
    send(broker, "in")
    fail(broker, "in")
    assert main(["browse", broker.url, "failed"]) == 0
    assert capfd.readouterr().err.endswith(" (first sent 2023-11-14T22:13:20Z)\n")


def test_browse_leaves_out_a_time_beyond_the_calendar(broker, capfd):
    send(broker, "in", 2**62)
    fail_in_worker(broker, "in")
    assert main(["browse", broker.url, "failed"]) == 0
    assert capfd.readouterr().err.endswith("KeyError: 'placed'\n")


@pytest.mark.parametrize("fail", [fail_in_worker, fail_in_broker])
def test_send_of_a_handler_does_not_inherit_the_time(broker, fail):
    worker = jmsish.Worker(broker.url)

    @worker.listener("in")
    def forward(message, context):
        context.send("out", message)

    send(broker, "in")
    fail(broker, "in")
    move(broker, "failed", "in")
    run_until(worker, processed=1)
    assert NAME not in take(broker.url, "out")[0].properties


@pytest.mark.parametrize(
    "properties", [{}, {"jmsish_original_destination": "queue://in"}], ids=["ordinary", "letter of an earlier release"]
)
def test_move_invents_no_time(broker, properties):
    send(broker, "failed", **properties)
    move(broker, "failed", "in")
    assert NAME not in take(broker.url, "in")[0].properties


@pytest.mark.parametrize(
    ("timestamp", "properties", "expected"),
    [(0, {}, None), (SENT_AT, {NAME: "noon"}, SENT_AT), (SENT_AT, {NAME: -1}, SENT_AT)],
)
def test_only_a_valid_time_is_recorded(broker, timestamp, properties, expected):
    send(broker, "in", timestamp, **properties)
    fail_in_worker(broker, "in")
    assert take(broker.url, "failed")[0].properties.get(NAME) == expected
