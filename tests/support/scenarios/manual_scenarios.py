"""Instructions of the manual that remove messages, and so must remove only the right ones."""

import json
import re
import shlex
from pathlib import Path

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import take, wait_for
from tests.support.docs.pages import code_blocks


class CorrectionRecipe:
    """The manual's commands that correct one dead letter. `queues` has the real name of each of the manual's queues."""

    def __init__(self, url, queues, message_id, capfd):
        self._names = {"amqp://localhost": url, **queues}
        self._message_id = message_id
        self._capfd = capfd
        self._save, self._resend, set_apart = code_blocks("docs/how-to/dead-letters.md", "bash")
        with jmsish.connect(url) as connection:
            if "selectors" in connection.metadata.missing:
                assert self._run(set_apart) == 0
                selected = r'orders.dead --selector ".*"'
                self._save = re.sub(selected, "orders.fix", self._save)
                self._resend = re.sub(selected, "orders.fix", self._resend)

    def save(self):
        """Write the letter to order.jsonl."""
        assert self._run(self._save) == 0

    def resend(self):
        """Send order.jsonl, remove the letter, and return the exit status."""
        return self._run(self._resend)

    def discard(self):
        return self._run(self._resend.partition("&&")[2])

    def _run(self, script):
        """Run the commands as a shell would, and return the last exit status."""
        for command, ending, file in re.findall(r"jmsish ([^>&\n]*)(&&|> (.*))?", script):
            words = shlex.split(command.replace("ID:...", self._message_id))
            status = main([self._names.get(word, word) for word in words])
            printed = self._capfd.readouterr().out
            if file:
                Path(file).write_text(printed, encoding="utf-8")
            if status and ending == "&&":
                break
        return status


class ManualScenarios:
    """A subclass provides the fixtures `url`, and `create_queue`, a function that returns a new queue's name."""

    @pytest.fixture
    def queues(self, create_queue):
        return {name: create_queue() for name in ("orders", "orders.dead", "orders.fix")}

    @pytest.fixture
    def fail_order(self, url, queues):
        def refuse(order: dict):
            raise ValueError("no lines")

        def fail_order(number, **options):
            worker = jmsish.Worker(url)
            worker.listener(queues["orders"], max_attempts=1, dead_letter=queues["orders.dead"])(refuse)
            with worker, jmsish.JMSTemplate(url) as jms:
                jms.send(queues["orders"], json={"id": number}, **options)
                wait_for(lambda: worker.health.dead_lettered == 1)

        return fail_order

    def test_correcting_a_dead_letter_leaves_the_others(self, url, queues, fail_order, capfd, tmp_path, monkeypatch):
        monkeypatch.chdir(tmp_path)
        fail_order(8)
        fail_order(9, type="order.placed", properties={"region": "eu"})
        assert main(["browse", url, queues["orders.dead"]]) == 0
        _, message_id = re.findall(r"jmsish: (\S+) failed on", capfd.readouterr().err)

        recipe = CorrectionRecipe(url, queues, message_id, capfd)
        recipe.save()
        file = Path("order.jsonl")
        envelope = json.loads(file.read_text(encoding="utf-8"))
        fail_order(10, priority=9)
        file.write_text("{a mistake", encoding="utf-8")
        assert recipe.resend() != 0
        file.write_text("", encoding="utf-8")
        assert recipe.resend() != 0
        file.write_text(json.dumps(envelope | {"body": '{"id":9,"lines":["lamp"]}'}), encoding="utf-8")
        assert recipe.resend() == 0

        [corrected] = take(url, queues["orders"], 1)
        assert corrected.json() == {"id": 9, "lines": ["lamp"]}
        assert (corrected.jms_type, corrected.content_type) == ("order.placed", "application/json")
        assert corrected.properties["region"] == "eu"
        assert main(["browse", url, queues["orders.dead"]]) == 0
        assert sorted(json.loads(line)["id"] for line in capfd.readouterr().out.splitlines()) == [8, 10]

    @pytest.mark.parametrize(("mode", "next_body"), [("INDIVIDUAL", "failed"), ("CLIENT", "later")])
    def test_only_individual_mode_keeps_a_later_message_as_pika_does(self, url, create_queue, mode, next_body):
        queue = create_queue()
        with jmsish.connect(url) as connection:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode[mode])
            producer = session.create_producer(queue)
            for body in ("first", "second", "failed", "later"):
                producer.send(body)
            consumer = session.create_consumer(queue)
            received = [consumer.receive(timeout=30) for _ in range(3)]
            for message in received[:2]:
                message.acknowledge()
            session.recover()
            assert consumer.receive(timeout=30).body == next_body
