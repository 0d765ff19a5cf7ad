"""The manual's instructions that remove messages, on real brokers. `test_queue_operations` has those for queues."""

import json
import subprocess
from pathlib import Path
from uuid import UUID

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.types import Byte, Char, Decimal64, Float, Long, Short, Symbol, Timestamp, UInt
from tests.interop import fetch
from tests.interop.support import PEERS, TIMEOUT, drain, drain_queue, extended, fill, not_with, on_brokers, wait_until
from tests.interop.test_replay import create_queue as create_queue
from tests.interop.test_replay import url as url
from tests.support.app import run_until, take_bodies
from tests.support.cli.subscriptions import unique
from tests.support.scenarios.manual_scenarios import CorrectionRecipe, ManualScenarios

REJECTED = 2
OTHERS = ("rabbitmq:quorum", "rabbitmq:classic", "classic", "classic-defaults")


@on_brokers("rabbitmq:quorum", "artemis", *extended("rabbitmq:classic", "classic", "classic-defaults", "broker-j"))
class TestManual(ManualScenarios):
    pass


@on_brokers("artemis")
def test_corrected_letter_has_its_types_in_java(url, connection, create_queue, capfd, tmp_path, monkeypatch):
    def create_messages(sku):
        items = {"sku": sku, "dock": Short(3), "bay": Byte(1), "seq": Long(9), "weight": Float(0.1), "price": 2.0}
        others = [UUID(int=7), Timestamp(1000), Symbol("eu"), UInt(1), Decimal64((398 << 53 | 5).to_bytes(8))]
        return {
            "map": jmsish.MapMessage(items | {"grade": Char("A")}),
            "stream": jmsish.StreamMessage([*items.values(), Char("A")]),
            "nested": jmsish.ObjectMessage({"lines": [items, items], Long(1): others}),
        }

    monkeypatch.chdir(tmp_path)
    queues = {name: create_queue() for name in ("orders", "orders.dead")}
    properties = {"dock": Short(3), "bay": Byte(1), "seq": Long(9), "weight": Float(0.1), "id": UUID(int=7)}
    producer = connection.create_session().create_producer()
    for name, message in create_messages("sofa").items():
        producer.send(message, destination=queues["orders"], properties={"case": f"expected {name}", **properties})
    for name, message in create_messages("sfoa").items():
        producer.send(message, destination=queues["orders.dead"], properties={"case": name, **properties})
        recipe = CorrectionRecipe(url, queues, message.jms_message_id, capfd)
        recipe.save()
        file = Path("order.jsonl")
        file.write_text(file.read_text("utf-8").replace("sfoa", "sofa"), "utf-8")
        assert recipe.resend() == 0
    producer.send("", destination=queues["orders"], properties={"case": "last"})

    java = [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "MatrixPeer.java"), "MatrixPeer"]
    output = subprocess.check_output([*java, url, queues["orders"], create_queue()], timeout=TIMEOUT)
    seen = {line["case"]: line["received"] for line in map(json.loads, output.splitlines())}
    assert seen["map"]["properties"]["dock"] == ["Short", "3"]
    for name in ("map", "stream", "nested"):
        corrected, expected = seen[name], seen[f"expected {name}"]
        assert (corrected["type"], corrected["body"]) == (expected["type"], expected["body"])
        assert corrected["properties"] == expected["properties"] | {"case": ["String", name]}


@on_brokers("artemis", *extended(*OTHERS))
class TestBrokersOwnLetters:
    """Each test begins with the letters "first", "second" and "third" in the broker's own dead-letter queue."""

    @pytest.fixture
    def queues(self, server, url, create_queue):
        queues = {"orders": unique("orders"), "orders.dead": server.dead_letter_queue, "orders.fix": create_queue()}
        if server.name == "rabbitmq":
            dead = queues["orders.dead"] = create_queue()
            server.declare_queue(queues["orders"], dead_letter_exchange="", dead_letter_routing_key=dead)
        else:
            drain_queue(url, server.dead_letter_queue)
        return queues

    @pytest.fixture
    def browse(self, url, queues, capfd):
        def browse():
            capfd.readouterr()
            assert main(["browse", url, queues["orders.dead"], "--json"]) == 0
            return {each["body"]: each for each in map(json.loads, capfd.readouterr().out.splitlines())}

        return browse

    @pytest.fixture(autouse=True)
    def letters(self, connection, queues, browse):
        with connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT) as session:
            consumer = session.create_consumer(queues["orders"])
            for body in ("first", "second", "third"):
                session.create_producer(queues["orders"]).send(body, properties={"_AMQ_DUPL_ID": body, "name": body})
                message = consumer.receive(TIMEOUT)
                message.properties["JMS_AMQP_ACK_TYPE"] = REJECTED
                message.acknowledge()
        wait_until(lambda: len(browse()) == 3, "the dead letters")
        return browse()

    @pytest.fixture
    def recipe(self, url, queues, letters, capfd, tmp_path, monkeypatch):
        monkeypatch.chdir(tmp_path)
        return CorrectionRecipe(url, queues, letters["second"]["headers"]["message-id"], capfd)

    def test_correct(self, url, queues, recipe, browse):
        recipe.save()
        file = Path("order.jsonl")
        file.write_text(json.dumps(json.loads(file.read_text("utf-8")) | {"body": "corrected"}), "utf-8")
        assert recipe.resend() == 0
        assert drain_queue(url, queues["orders"], 1) == ["corrected"]
        assert browse().keys() == {"first", "third"}

    def test_discard(self, recipe, browse):
        assert recipe.discard() == 0
        assert browse().keys() == {"first", "third"}

    def test_replay(self, server, url, queues, browse):
        target = [queues["orders"]] if server.profile == "activemq" else []
        assert main(["move", url, queues["orders.dead"], *target, "--selector", "name = 'second'"]) == 0
        assert take_bodies(url, queues["orders"]) == ["second"]
        assert browse().keys() == {"first", "third"}


@on_brokers(*extended("classic", "classic-scheduler-defaults"))
@not_with("defaults")
def test_saved_occurrence_of_a_schedule_is_sent_once(url, connection, create_queue, capfd):
    source, target = create_queue(), create_queue()
    producer = connection.create_session().create_producer()
    schedule = {"AMQ_SCHEDULED_PERIOD": jmsish.Long(10), "AMQ_SCHEDULED_REPEAT": jmsish.Int(2)}
    producer.send("order", destination=source, properties=schedule)
    assert main(["receive", url, source, "-n", "1", "--json"]) == 0
    assert main(["send", url, target, "--envelope", "-m", capfd.readouterr().out]) == 0
    producer.send("last", destination=target, delivery_delay=2)
    assert drain_queue(url, target, 2) == ["order", "last"]


@on_brokers(*extended("artemis", "classic", "rabbitmq:quorum"))
def test_changing_a_subscription_leaves_the_new_one_its_events(server):
    topic, old, new = jmsish.Topic(unique("events")), unique("old"), unique("new")
    options = {"declare": True} if server.name == "rabbitmq" else {}
    with jmsish.connect(server.url, client_id=unique("shop"), **options) as connection:
        session = connection.create_session()
        consumer = session.create_durable_consumer(topic, old)
        session.create_durable_consumer(topic, new).close()
        session.create_producer(topic).send("event")
        assert drain(consumer, 1) == ["event"]
        consumer.close()
        session.unsubscribe(old)
        assert drain(session.create_durable_consumer(topic, new), 1) == ["event"]


@on_brokers(*extended("rabbitmq:quorum"))
def test_converting_a_queue_to_a_single_active_consumer(url):
    name, exchange, handled = unique("orders"), unique("shop"), []

    def fail(body: str):
        handled.append(body)
        raise ValueError(body)

    worker = jmsish.Worker(url, declare=True)
    worker.listener(name, retry="requeue", backoff=0.05, max_attempts=2)(fail)
    with jmsish.JMSTemplate(url) as jms:
        jms.declare_queue(name)
        jms.declare_exchange(exchange, "fanout")
        jms.bind_queue(name, exchange)
        jms.send(f"/exchanges/{exchange}", "before")
        run_until(worker, dead_lettered=1)
        wait_until(lambda: jms.queue_info(name).consumer_count == 0, "the end of the consumer")
        assert jms.queue_info(name).available == 0
        jms.delete_queue(name)
        jms.declare_queue(name, exclusive_consumer=True)
        jms.bind_queue(name, exchange)
        jms.send(f"/exchanges/{exchange}", "after")
        run_until(worker, dead_lettered=1)
    assert handled == ["before", "before", "after", "after"]
    assert drain_queue(url, f"{name}.dead", 2) == ["before", "after"]


class TestMoveSaysWhatItHasLeft:
    @on_brokers("artemis", *extended(*OTHERS))
    @pytest.mark.parametrize("is_remote", [False, True])
    def test_backlog_moves_without_a_remark(self, url, create_queue, capfd, is_remote):
        source, target = create_queue(), create_queue()
        bodies = [str(number) for number in range(250)]
        fill(url, source, bodies)
        assert main(["move", url, source, target, *["--to-url", url] * is_remote]) == 0
        assert "remain" not in capfd.readouterr().err
        assert drain_queue(url, target, 250) == bodies

    @on_brokers("artemis")
    @pytest.mark.parametrize("is_remote", [False, True])
    def test_delayed_messages(self, url, connection, create_queue, capfd, is_remote):
        source = create_queue()
        producer = connection.create_session().create_producer(source)
        producer.send("now")
        producer.send("later", delivery_delay=3600)
        assert main(["move", url, source, create_queue(), *["--to-url", url] * is_remote]) == 0
        assert capfd.readouterr().err == f"jmsish: messages remain on queue://{source}: 1 delayed\n"

    @pytest.fixture
    def fill_deep(self, connection):
        def fill_deep(source, count, size):
            """Send `count` messages, of which only the last has the property `last`."""
            with connection.create_session(transacted=True) as session:
                producer = session.create_producer(source)
                for number in range(1, count + 1):
                    producer.send(b"x" * size, properties={"last": number == count})
                    if number % 100 == 0:
                        session.commit()

        return fill_deep

    @on_brokers(*extended("artemis", "classic-defaults"))
    @not_with("recommended")
    def test_match_deep_in_the_queue(self, server, url, fill_deep, capfd):
        source = server.create_queue("paged" if server.name == "artemis" else "plain").name
        fill_deep(source, 1000, 1000)
        assert main(["move", url, source, unique("target"), "--selector", "last"]) == 0
        output, errors = capfd.readouterr()
        assert output == ""
        assert "matching messages remain" in errors

    @on_brokers(*extended("artemis"))
    def test_batch_above_what_artemis_keeps_in_memory(self, server, url, fill_deep, capfd):
        source, target = server.create_queue("paged").name, unique("target")
        fill_deep(source, 300, 1000)
        assert main(["move", url, source, target, "--batch", "500"]) == 0
        output, errors = capfd.readouterr()
        assert output == f"300 to queue://{target}\n" or "messages remain" in errors
