"""What a subscriber meets on RabbitMQ and its emulation. Subclasses supply the fixture `url`."""

import threading
from contextlib import closing
from functools import partial

import pytest

import jmsish
from jmsish import Topic
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.outbox.projects import SQLAlchemyProject
from tests.support.scenarios.queue_scenarios import QueueFixtures


def fail(body: str):
    raise KeyError(body)


def take_priorities(url, queue, count=1):
    """Return the priority fields of a queue's messages, with None for a missing field."""
    return [message._source.header().stated_priority for message in take(url, queue, count)]


class PriorityScenarios(QueueFixtures):
    def test_priority_4_is_written_only_on_request(self, url, jms, session, name):
        producer = session.create_producer(name)
        producer.send("unstated")
        producer.priority = producer.priority
        producer.send("stated")
        for options in ({}, {"type": "placed"}):
            jms.send(name, "unstated", **options)
            jms.send(name, "stated", priority=4, **options)
        assert take_priorities(url, name, 6) == [None, 4] * 3

    @pytest.mark.parametrize("priority", [None, 4])
    def test_outbox_retry_dead_letter_and_move_keep_the_priority_field(self, url, name, priority, tmp_path):
        worker = jmsish.Worker(url, declare=True)
        worker.listener(name, retry="requeue", max_attempts=2, backoff=0.01)(fail)
        with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
            project.send(name, "order", priority=priority)
            with project.relay(url, declare=True):
                run_until(worker, dead_lettered=1)
        assert main(["move", url, f"{name}.dead"]) == 0
        assert take_priorities(url, name) == [priority]

    def test_saved_message_gains_no_priority(self, url, name, fill, tmp_path, capfd):
        fill(name, 1)
        assert main(["receive", url, name, "-n", "1", "--json"]) == 0
        saved = tmp_path / "saved.jsonl"
        saved.write_text(capfd.readouterr().out)
        assert main(["send", url, name, "--envelope", str(saved)]) == 0
        assert take_priorities(url, name) == [None]


class DeadLetterScenarios(QueueFixtures):
    def test_dead_letter_of_an_exchange_goes_to_a_queue(self, app, url, other, session, name):
        topic = Topic(f"/exchanges/amq.fanout/{name}")
        bystander = session.create_consumer(topic)
        worker = app.Worker(url, declare=True)
        worker.listener(topic, max_attempts=1)(fail)
        with worker:
            other.send(topic, "disk full")
            wait_for(lambda: worker.health.dead_lettered)
        [letter] = take(url, f"amq-fanout.{name}.dead")
        assert letter.properties["jmsish_original_timestamp"] == bystander.receive(TIMEOUT).jms_timestamp
        assert bystander.receive_no_wait() is None

    def test_pause_without_a_limit_holds_a_group_until_the_fix(self, app, url, other, name):
        handled, failures = [], []

        def deploy(has_bug):
            worker = app.Worker(url, client_id=name, declare=True)
            subscribe = partial(worker.listener, Topic(name), subscription=name, durable=True, concurrency=2)

            @subscribe(type="order", max_attempts=1, backoff=0.01, pause_on=(Exception,), max_pause=None)
            def handle(event: str):
                if has_bug and event == "a placed":
                    failures.append(event)
                    raise KeyError(event)
                handled.append(event)

            @subscribe()
            def ignore(message):
                pass

            return worker

        with deploy(has_bug=True) as worker:
            other.send(Topic(name), b"\xff")
            other.send(Topic(name), b"\xff", type="order")
            wait_for(lambda: worker.health.processed and worker.health.dead_lettered)
            for event in ("a placed", "a cancelled", "b placed"):
                other.send(Topic(name), event, type="order", properties={"JMSXGroupID": event[0]})
            wait_for(lambda: len(failures) > 2 and handled)
        run_until(deploy(has_bug=False), processed=2)
        assert handled == ["b placed", "a placed", "a cancelled"]
        assert take(url, f"{name}.dead")[0].jms_type == "order"

    def test_explicit_dead_letter_destination_may_be_an_exchange(self, url, other, session, name):
        address = f"/exchanges/amq.direct/{name}"
        session.create_durable_consumer(Topic(f"{address}.dead"), "letters").close()
        worker = jmsish.Worker(url, declare=True)
        worker.listener(Topic(address), max_attempts=1, dead_letter=f"{address}.dead")(fail)
        with worker:
            other.send(Topic(address), "disk full")
            assert take_bodies(url, f"{name}.letters.subscription") == ["disk full"]


class WarningScenarios(QueueFixtures):
    @pytest.mark.parametrize(
        ("queue_type", "overflow", "warnings"),
        [("quorum", "reject-publish-dlx", 1), ("quorum", "reject-publish", 0), ("classic", "reject-publish-dlx", 0)],
    )
    def test_overflow_that_drops_messages_is_logged_once(self, other, name, queue_type, overflow, warnings, caplog):
        for _ in range(2):
            other.declare_queue(name, arguments={"x-queue-type": queue_type, "x-overflow": overflow})
        other.close()
        assert caplog.text.count("drops its oldest message") == warnings

    @pytest.mark.parametrize("options", [{}, {"redelivery_outcome": "rejected"}])
    def test_deletion_by_max_redeliveries_is_logged_once(self, url, session, name, fill, options, caplog):
        fill(name, 2)
        with jmsish.connect(url, max_redeliveries=0, prefetch=0, **options) as connection:
            limited = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            limited.create_consumer(name).close()
            consumer = limited.create_consumer(name)
            assert consumer.receive(TIMEOUT).body == "0"
            limited.recover()
            assert consumer.receive(TIMEOUT).body == "1"
        assert take_bodies(url, name) == ["1"]
        assert caplog.text.count("RabbitMQ deletes a message") == 1

    def test_max_redeliveries_that_deletes_nothing_is_not_logged(self, url, name, caplog):
        with jmsish.JMSTemplate(url, max_redeliveries=1, declare=True) as sender:
            sender.send(name, "order")
        with jmsish.connect(url, max_redeliveries=1, redelivery_outcome="released") as connection:
            connection.create_session().create_consumer(name)
        assert "RabbitMQ deletes" not in caplog.text


def check_unshared_concurrency(app, url, name, **options):
    """Check that an unshared subscription runs two groups at once, and each in order."""
    worker = app.Worker(url, client_id=name, declare=True)
    both_groups, seen = threading.Barrier(2), {"a": [], "b": []}

    @worker.listener(Topic(name), subscription="billing", durable=True, concurrency=2, max_attempts=1, **options)
    def record(number: int, context):
        if number == 0:
            both_groups.wait(TIMEOUT)
        seen[context.message.properties["JMSXGroupID"]].append(number)

    with worker, jmsish.JMSTemplate(url, timeout=TIMEOUT) as jms:
        for number in range(10):
            for group in seen:
                jms.send(Topic(name), json=number, properties={"JMSXGroupID": group})
        wait_for(lambda: worker.health.processed == 20)
    assert seen == {"a": list(range(10)), "b": list(range(10))}


def check_refused_concurrency(app, url, name, remedy):
    """Check that an unshared subscription refuses concurrency at the start, with this remedy."""
    worker = app.Worker(url, client_id=name)
    worker.listener(Topic(name), subscription="billing", durable=True, concurrency=2)(fail)
    with pytest.raises(jmsish.UnsupportedFeatureError, match=f"allows only one: use {remedy}$"):
        worker.start()
