"""What a subscriber meets on RabbitMQ and its emulation. Subclasses supply the fixture `url`."""

from contextlib import closing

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

    def test_explicit_dead_letter_destination_may_be_an_exchange(self, url, other, session, name):
        address = f"/exchanges/amq.direct/{name}"
        session.create_durable_consumer(Topic(f"{address}.dead"), "letters").close()
        worker = jmsish.Worker(url, declare=True)
        worker.listener(Topic(address), max_attempts=1, dead_letter=f"{address}.dead")(fail)
        with worker:
            other.send(Topic(address), "disk full")
            assert take_bodies(url, f"{name}.letters.subscription") == ["disk full"]
