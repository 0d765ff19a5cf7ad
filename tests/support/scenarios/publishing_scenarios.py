"""Publishing to an exchange of one's own, on RabbitMQ and its emulation. Subclasses supply the fixture `url`."""

from contextlib import closing, suppress
from queue import SimpleQueue

import pytest

import jmsish
from jmsish import Queue, Topic
from tests.support.app import TIMEOUT, blocking_api, run_until, take, take_bodies, wait_for
from tests.support.outbox.projects import SQLAlchemyProject
from tests.support.scenarios.queue_scenarios import QueueFixtures

PUNCTUATION = "".join(character for character in map(chr, range(1, 128)) if not character.isalnum())
KEYS = {
    **{key: key for key in ("city.New York", "city.Zürich", "images/png", "/", "100%", "a+b", "📦", PUNCTUATION)},
    "city.San%20Jos%c3%A9": "city.San José",
    "text%2Fplain": "text/plain",
    "a%2520b": "a%20b",
    "sale.20%deal": "sale.20%deal",
    "New York.20%deal": "New York.20%deal",
}
"""A key as it is written in an address, and as it is bound."""


def by_producer(url, destinations):
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        for destination in destinations:
            session.create_producer(destination).send("event")


def by_anonymous_producer(url, destinations):
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer()
        for destination in destinations:
            producer.send("event", destination=destination)


def by_stream(url, destinations):
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer()
        for destination in destinations:
            producer.send(stream=[b"event"], destination=destination)


def by_jms_producer(url, destinations):
    with jmsish.ConnectionFactory(url).create_context() as context:
        for destination in destinations:
            context.create_producer().send(destination, "event", type="seen")


def by_asyncio_template(url, destinations):
    with blocking_api("aio") as api, api.JMSTemplate(url, timeout=TIMEOUT) as jms:
        for destination in destinations:
            jms.send(destination, "event")


every_producer = pytest.mark.parametrize(
    "publish", [by_producer, by_anonymous_producer, by_stream, by_jms_producer, by_asyncio_template]
)
with_and_without_declare = pytest.mark.parametrize("query", ["", "?jms.declare=true"])


class PublishingScenarios(QueueFixtures):
    @pytest.fixture
    def exchange(self, other, name):
        """The name of both a direct exchange and a queue, which is not yet bound to it."""
        other.declare_exchange(name, "direct")
        other.declare_queue(name, arguments={"x-queue-type": "classic"})
        yield name
        other.delete_queue(name)

    @pytest.fixture
    def destinations(self, other, exchange):
        """A destination for each of `KEYS`. The exchange is direct, so only the exact key reaches the queue."""
        for key in KEYS.values():
            other.bind_queue(exchange, exchange, key)
        return [kind(f"/exchanges/{exchange}/{key}") for kind in (Topic, Queue) for key in KEYS]

    def check_keys(self, url, queue):
        expected = [*KEYS.values()] * 2
        messages = take(url, queue, len(expected))
        assert sorted(message.annotations["x-routing-key"] for message in messages) == sorted(expected)

    @every_producer
    @with_and_without_declare
    def test_producer_reaches_every_key(self, url, exchange, destinations, publish, query):
        publish(url + query, destinations)
        self.check_keys(url, exchange)

    def test_handler_reaches_every_key(self, url, other, exchange, destinations):
        worker = jmsish.Worker(url, declare=True)

        @worker.listener(f"{exchange}.in")
        def publish(body: str, context):
            for destination in destinations:
                context.send(destination, body)

        other.declare_queue(f"{exchange}.in")
        other.send(f"{exchange}.in", "event")
        run_until(worker, processed=1)
        self.check_keys(url, exchange)

    def test_outbox_reaches_every_key(self, url, exchange, destinations, tmp_path):
        with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
            for destination in destinations:
                project.send(destination, "event")
            with project.relay(url) as relay:
                wait_for(lambda: relay.health.sent == len(destinations))
        self.check_keys(url, exchange)

    def test_name_of_the_exchange_is_encoded_too(self, url, other, exchange):
        other.declare_exchange(f"{exchange} ü", "fanout")
        other.bind_queue(exchange, f"{exchange} ü")
        other.send(f"/exchanges/{exchange} ü", "event")
        assert take_bodies(url, exchange) == ["event"]

    @pytest.mark.parametrize("key", ["New York", "images/png", "R&#D", "20%deal"])
    def test_subscription_to_a_key_keeps_its_backlog(self, session, other, exchange, key):
        topic = Topic(f"/exchanges/{exchange}/{key}")
        session.create_durable_consumer(topic, "audit").close()
        other.send(topic, "event")
        assert session.create_durable_consumer(topic, "audit").receive(TIMEOUT).jms_destination == topic

    @pytest.mark.parametrize("text", ["R&#D", "a&#65;", "&#38;#", "&&##"])
    def test_binding_with_a_character_reference_is_removed(self, other, name, text):
        node = name + text
        other.declare_exchange(node, "direct")
        other.declare_queue(node, arguments={"x-queue-type": "classic"})
        other.bind_queue(node, node, text)
        other.send(f"/exchanges/{node}/{text}", "bound")
        other.unbind_queue(node, node, text)
        with pytest.raises(jmsish.UnroutableError):
            other.send(f"/exchanges/{node}/{text}", "unbound")

    def test_binding_that_a_character_reference_spells_is_kept(self, url, other, exchange):
        other.bind_queue(exchange, exchange, "A")
        other.unbind_queue(exchange, exchange, "&#65;")
        other.send(f"/exchanges/{exchange}/A", "event")
        assert take_bodies(url, exchange) == ["event"]

    @every_producer
    @with_and_without_declare
    def test_send_without_a_binding_names_the_key_and_both_cures(self, url, exchange, publish, query):
        for kind in (Topic, Queue):
            with pytest.raises(jmsish.SendRejectedError, match="'New York'.*alternate exchange.*suppress") as raised:
                publish(url + query, [kind(f"/exchanges/{exchange}/New York")])
            assert raised.type is jmsish.UnroutableError
            assert not raised.value.outcome_unknown

    def test_callback_hears_of_a_missing_binding(self, session, exchange):
        errors = SimpleQueue()
        producer = session.create_producer(f"/exchanges/{exchange}/key")
        producer.send("event", on_completion=lambda message, error: errors.put(error))
        assert isinstance(errors.get(timeout=TIMEOUT), jmsish.UnroutableError)

    def test_producer_goes_on_after_a_suppressed_error(self, url, session, other, exchange):
        producer = session.create_producer(f"/exchanges/{exchange}/key")
        with suppress(jmsish.UnroutableError):
            producer.send("early")
        other.bind_queue(exchange, exchange, "key")
        producer.send("late")
        assert take_bodies(url, exchange) == ["late"]

    def test_full_queue_is_not_suppressed(self, other, exchange):
        limit = {"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"}
        other.declare_queue(f"{exchange}.small", arguments=limit)
        other.bind_queue(f"{exchange}.small", exchange, "key")
        other.send(f"/exchanges/{exchange}/key", "first")
        with pytest.raises(jmsish.SendRejectedError), suppress(jmsish.UnroutableError):
            other.send(f"/exchanges/{exchange}/key", "second")

    @pytest.mark.parametrize("publish", [by_producer, by_anonymous_producer])
    def test_send_that_one_of_several_queues_rejects_has_an_unknown_outcome(self, url, other, exchange, publish):
        full = f"{exchange}.full"
        other.declare_queue(
            full, arguments={"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"}
        )
        for queue in (exchange, full):
            other.bind_queue(queue, exchange, "key")
        for address, is_unknown in ((f"/exchanges/{exchange}/key", True), (f"/queues/{full}", False)):
            with pytest.raises(jmsish.SendRejectedError) as raised:
                publish(url, [address])
            assert raised.value.outcome_unknown == is_unknown
        assert take(url, exchange)

    @pytest.mark.parametrize("publish", [by_producer, by_anonymous_producer])
    @pytest.mark.parametrize("address", ["/queues/missing", "/exchanges/missing/key"])
    def test_missing_destination_is_not_suppressed(self, url, publish, address):
        with pytest.raises(jmsish.JMSError), suppress(jmsish.UnroutableError):
            publish(url, [address])

    @pytest.mark.parametrize(
        ("existing", "wanted", "advice"),
        [
            ({"durable": False}, {}, "pass durable=False"),
            ({}, {"durable": False}, "pass durable=True"),
            ({}, {"type": "direct"}, "pass type='topic'"),
            ({"arguments": {"alternate-exchange": "amq.fanout"}}, {}, "amq.fanout.*pass its current alternate"),
            ({}, {"arguments": {"alternate-exchange": "amq.fanout"}}, "no arguments if it has none"),
        ],
    )
    @pytest.mark.parametrize("suffix", ["", "~"])
    def test_conflict_says_what_to_pass(self, other, name, suffix, existing, wanted, advice):
        usual = {"name": name + suffix, "type": "topic"}
        other.declare_exchange(**usual | existing)
        with pytest.raises(jmsish.IllegalStateError, match=f"(?s){advice}") as raised:
            other.declare_exchange(**usual | wanted)
        assert "delete" not in str(raised.value)
        other.declare_exchange(**usual | existing)
