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
        def run(script):
            """Run the commands as a shell would, and return the last exit status."""
            names = {"amqp://localhost": url, **queues}
            for command, ending, file in re.findall(r"jmsish ([^>&\n]*)(&&|> (.*))?", script):
                words = shlex.split(command.replace("ID:...", message_id))
                status = main([names.get(word, word) for word in words])
                printed = capfd.readouterr().out
                if file:
                    Path(file).write_text(printed, encoding="utf-8")
                if status and ending == "&&":
                    break
            return status

        monkeypatch.chdir(tmp_path)
        fail_order(8)
        fail_order(9, type="order.placed", properties={"region": "eu"})
        assert main(["browse", url, queues["orders.dead"]]) == 0
        _, message_id = re.findall(r"jmsish: (\S+) failed on", capfd.readouterr().err)

        save, resend, set_apart = code_blocks("docs/how-to/dead-letters.md", "bash")
        with jmsish.connect(url) as connection:
            if "selectors" in connection.metadata.missing:
                assert run(set_apart) == 0
                save, resend = (re.sub(r'orders.dead --selector ".*"', "orders.fix", each) for each in (save, resend))

        assert run(save) == 0
        file = Path("order.jsonl")
        envelope = json.loads(file.read_text(encoding="utf-8"))
        fail_order(10, priority=9)
        file.write_text("{a mistake", encoding="utf-8")
        assert run(resend) != 0
        file.write_text(json.dumps(envelope | {"body": '{"id":9,"lines":["lamp"]}'}), encoding="utf-8")
        assert run(resend) == 0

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
