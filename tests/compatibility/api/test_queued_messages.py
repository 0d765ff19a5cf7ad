"""The dead letters, retries and replays that release 1.0.2 has left in queues keep working.

That release wrote ``queued-1.0.2.json``, which has their AMQP encodings, by running this file. Do not edit it.
"""

import base64
import json
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import run_until, take, wait_for
from tests.support.jms.foreign import ForeignClient

FIXTURE = Path(__file__).with_name("queued-1.0.2.json")
FIRST_ID = "ID:order-17"
SUBSCRIPTION = {"subscription": "mail", "shared": True, "durable": True}
REJECTED = 2


def connect_foreign(broker):
    return ForeignClient(SimpleNamespace(listener=broker.listen()))


def restore(broker, kind):
    """Put a recorded message back on its queue, and return the name of that queue."""
    recorded = json.loads(FIXTURE.read_text("utf-8"))[kind]
    with connect_foreign(broker) as client:
        client.put(recorded["queue"], base64.b64decode(recorded["payload"]))
    return recorded["queue"]


@pytest.mark.parametrize(
    ("kind", "report"),
    [
        ("dead letter", "failed on queue://orders: KeyError: 'sofa'"),
        ("parked dead letter", "failed on queue://orders: KeyError: 'sofa'"),
        ("parked dead letter of the broker", "failed on queue://orders: rejected"),
        ("dead letter of a subscription", "failed on topic://events: KeyError: 'sofa'"),
    ],
)
def test_browse_shows_the_reason(broker, capfd, kind, report):
    assert main(["browse", broker.url, restore(broker, kind)]) == 0
    assert report in capfd.readouterr().err


@pytest.mark.parametrize("kind", ["dead letter", "parked dead letter", "parked dead letter of the broker"])
def test_move_replays_a_letter(broker, kind):
    assert main(["move", broker.url, restore(broker, kind)]) == 0
    [message] = take(broker.url, "orders")
    assert message.body == "sofa"
    assert message.properties["jmsish_original_message_id"] == FIRST_ID


def test_move_replays_to_a_subscription(broker):
    handled = []
    worker = jmsish.Worker(broker.url)
    worker.listener("topic://events", **SUBSCRIPTION)(lambda message: handled.append(message.body))
    with worker:
        assert main(["move", broker.url, restore(broker, "dead letter of a subscription")]) == 0
        wait_for(lambda: handled)
    assert handled == ["sofa"]


@pytest.mark.parametrize("kind", ["dead letter", "parked dead letter of the broker", "replay", "retry"])
def test_inbox_recognises_the_first_id(broker, tmp_path, kind):
    projects = pytest.importorskip("tests.support.outbox.projects")
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("orders", "sofa", message_id=FIRST_ID)
    if (queue := restore(broker, kind)) != "orders":
        assert main(["move", broker.url, queue]) == 0
    with closing(projects.SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        worker = jmsish.Worker(broker.url)
        worker.listener("orders", middleware=[project.inbox], retry="requeue")(lambda message: None)
        run_until(worker, processed=2)
    assert worker.health.skipped == 1


@pytest.mark.parametrize("is_migrated", [False, True])
def test_retry_keeps_its_attempts(broker, is_migrated):
    attempts = []
    with jmsish.EmbeddedBroker() as old:
        restore(old if is_migrated else broker, "retry")
        if is_migrated:
            assert main(["move", old.url, "orders", "--to-url", broker.url]) == 0
    worker = jmsish.Worker(broker.url)
    worker.listener("orders", retry="requeue")(lambda message, context: attempts.append(context.attempt))
    run_until(worker, processed=1)
    assert attempts == [2]


def fail_once(broker, source, **options):
    """Send the message, and have a worker's first attempt fail."""
    worker = jmsish.Worker(broker.url)
    worker.listener(source, **options)(lambda message: {}[message.body])
    with worker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send(source, "sofa", message_id=FIRST_ID)
        wait_for(lambda: worker.health.dead_lettered or worker.health.retried)


def reject(broker):
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        session.create_producer("orders").send("sofa", message_id=FIRST_ID)
        message = session.create_consumer("orders").receive()
        message.properties["JMS_AMQP_ACK_TYPE"] = REJECTED
        message.acknowledge()


def record(queue, fail, *move):
    with jmsish.EmbeddedBroker() as broker:
        fail(broker)
        if move:
            assert main(["move", broker.url, *move]) == 0
        with connect_foreign(broker) as client:
            return {"queue": queue, "payload": base64.b64encode(client.take(queue)[0]).decode()}


def record_all():
    def dead_letter(broker):
        fail_once(broker, "orders", max_attempts=1)

    def dead_letter_event(broker):
        fail_once(broker, "topic://events", max_attempts=1, **SUBSCRIPTION)

    def retry(broker):
        fail_once(broker, "orders", retry="requeue", backoff=2)

    return {
        "dead letter": record("orders.dead", dead_letter),
        "parked dead letter": record("parked", dead_letter, "orders.dead", "parked"),
        "parked dead letter of the broker": record("parked", reject, "DLQ", "parked"),
        "dead letter of a subscription": record("mail.dead", dead_letter_event),
        "replay": record("orders", dead_letter, "orders.dead"),
        "retry": record("orders", retry),
    }


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps(record_all(), indent=1) + "\n", "utf-8")
