"""Feature scenarios run with jmsish. `peers/FeaturePeer.java` runs the same ones with Qpid JMS."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

import jmsish
from tests.interop.support import TIMEOUT, drain, retry_client_id

Result = dict[str, Any]


class Features:
    """Runs one scenario and returns its observations. `exchange` is the prefix for topic names."""

    def __init__(self, url: str, exchange: str = "") -> None:
        self.url = url
        self.exchange = exchange
        self.unique = uuid.uuid4().hex
        self.stack = ExitStack()

    def run(self, scenario: str) -> Result:
        with self.stack:
            self.session = self.connect().create_session()
            self.topic = self.session.create_topic(f"{self.exchange}features.{scenario}.{self.unique}")
            self.queue = self.session.create_queue(f"features.{scenario}.{self.unique}.queue")
            result: Result = getattr(self, scenario)()
            return result

    # -- subscriptions

    def non_durable(self) -> Result:
        self.publish("a")
        one = self.session.create_consumer(self.topic)
        self.publish("b")
        two = self.session.create_consumer(self.topic)
        self.publish("c")
        return {"one": drain(one, 2), "two": drain(two, 1)}

    def durable(self) -> Result:
        connection = self.connect("client")
        first = connection.create_session().create_durable_consumer(self.topic, "name")
        self.publish("a")
        result = {"first": drain(first, 1)}
        connection.close()
        self.publish("b", "c")
        session = self.connect("client").create_session()
        consumer = session.create_durable_consumer(self.topic, "name")
        result["kept"] = drain(consumer, 2)
        consumer.close()
        session.unsubscribe("name")
        self.publish("d")
        consumer = session.create_durable_consumer(self.topic, "name")
        result["recreated"] = drain(consumer)
        consumer.close()
        session.unsubscribe("name")
        return result

    def durable_changed(self) -> Result:
        session = self.connect("client").create_session()
        session.create_durable_consumer(self.topic, "name", "weight > 0").close()
        self.send_weights(self.topic, 1, 2)
        consumer = session.create_durable_consumer(self.topic, "name", "weight > 1")
        self.send_weights(self.topic, 1, 3)
        result = {"other_selector": drain(consumer, 1)}
        consumer.close()
        self.send_weights(self.topic, 4)
        other = session.create_topic(f"{self.topic.name}.other")
        consumer = session.create_durable_consumer(other, "name", "weight > 1")
        result["other_topic"] = drain(consumer)
        consumer.close()
        session.unsubscribe("name")
        return result

    def unsubscribing(self) -> Result:
        session = self.connect("client").create_session()
        consumer = session.create_durable_consumer(self.topic, "name")
        result: Result = {"active": raises(lambda: session.unsubscribe("name"))}
        consumer.close()
        session.unsubscribe("name")
        try:
            session.unsubscribe("name")
        except jmsish.InvalidDestinationError:
            result["unknown"] = "invalid destination"
        return result

    def shared(self) -> Result:
        one, two = self.connect().create_session(), self.connect().create_session()
        name = f"name-{self.unique}"
        first, second = one.create_shared_consumer(self.topic, name), two.create_shared_consumer(self.topic, name)
        other = two.create_shared_consumer(self.topic, f"other-{self.unique}")
        self.publish("a", "b", "c", "d")
        result = {"together": drain_all(first, second, count=4), "other": drain(other, 4)}
        first.close()
        self.publish("e")
        result["left"] = drain(second, 1)
        second.close()
        self.publish("f")
        result["recreated"] = drain(one.create_shared_consumer(self.topic, name))
        return result

    def shared_durable(self) -> Result:
        return self.run_shared_durable(self.connect(), self.connect(), f"name-{self.unique}")

    def shared_durable_of_a_client(self) -> Result:
        connection = self.connect("client")
        return self.run_shared_durable(connection, connection, "name")

    def run_shared_durable(self, connection: jmsish.Connection, other: jmsish.Connection, name: str) -> Result:
        one, two = connection.create_session(), other.create_session()
        first = one.create_shared_durable_consumer(self.topic, name)
        second = two.create_shared_durable_consumer(self.topic, name)
        self.publish("a", "b", "c", "d")
        result = {"together": drain_all(first, second, count=4)}
        first.close()
        second.close()
        self.publish("e", "f")
        again = two.create_shared_durable_consumer(self.topic, name)
        result["kept"] = drain(again, 2)
        again.close()
        one.unsubscribe(name)
        self.publish("g")
        again = two.create_shared_durable_consumer(self.topic, name)
        result["recreated"] = drain(again)
        again.close()
        one.unsubscribe(name)
        return result

    def no_local(self) -> Result:
        session = self.connect("client").create_session()
        consumer = session.create_consumer(self.topic, no_local=True)
        session.create_producer(self.topic).send("own")
        self.publish("other's")
        return {"received": drain(consumer, 1)}

    # -- selectors, browsers

    def selectors(self) -> Result:
        self.send_weights(self.queue, 1, 11, 2, 12, 3)
        heavy = self.session.create_consumer(self.queue, "colour = 'red' AND weight > 10")
        result: Result = {"heavy": drain(heavy, 2)}
        heavy.close()
        result["light"] = drain(self.session.create_consumer(self.queue), 3)
        subscriber = self.session.create_consumer(self.topic, "weight BETWEEN 2 AND 3 OR colour LIKE 'bl_e'")
        self.send_weights(self.topic, 1, 2, 3, 4)
        result["published"] = drain(subscriber, 3)
        try:
            self.session.create_consumer(self.queue, "weight >")
        except jmsish.InvalidSelectorError:
            result["bad"] = "invalid selector"
        return result

    def browsers(self) -> Result:
        self.send_weights(self.queue, 1, 11, 2, 12)
        return {
            "heavy": browse(self.session.create_browser(self.queue, "weight > 10")),
            "all": browse(self.session.create_browser(self.queue)),
            "received": drain(self.session.create_consumer(self.queue), 4),
            "after": browse(self.session.create_browser(self.queue)),
        }

    # -- temporary destinations

    def temporary_queue(self) -> Result:
        return self.temporary(self.session.create_temporary_queue())

    def temporary_topic(self) -> Result:
        return self.temporary(self.session.create_temporary_topic())

    def temporary(self, destination: Any) -> Result:
        other_session = self.connect().create_session()
        consumer = self.session.create_consumer(destination)
        other_session.create_producer(destination).send("a")
        other_session.create_producer().send("b", destination=destination)
        result: Result = {
            "received": drain(consumer, 2),
            "consumed_elsewhere": raises(lambda: other_session.create_consumer(destination)),
            "deleted_in_use": raises(destination.delete),
        }
        consumer.close()
        destination.delete()
        result["consumed_when_gone"] = raises(lambda: self.session.create_consumer(destination))
        return result

    # -- groups, delay

    def groups(self) -> Result:
        consumers = [self.session.create_consumer(self.queue) for _ in range(2)]
        producer = self.session.create_producer(self.queue)
        for number in range(4):
            for group in "abc":
                producer.send(f"{group}{number}", properties={"JMSXGroupID": group})
        received = drain_each(consumers, 12)
        owners = {
            group: [index for index, bodies in enumerate(received) if any(group in body for body in bodies)]
            for group in "abc"
        }
        by_group = [[body for bodies in received for body in bodies if group in body] for group in "abc"]
        consumers.pop(owners["a"][0]).close()
        producer.send("a4", properties={"JMSXGroupID": "a"})
        return {"owners": list(map(len, owners.values())), "bodies": by_group, "left": drain_all(*consumers, count=1)}

    def delay(self) -> Result:
        producer = self.session.create_producer(self.queue)
        producer.send("later", delivery_delay=2.0)
        producer.send("now")
        consumer = self.session.create_consumer(self.queue)
        first, late = consumer.receive(timeout=TIMEOUT), consumer.receive(timeout=TIMEOUT)
        assert first is not None and late is not None
        early = time.time_ns() // 1_000_000 < late.jms_delivery_time
        return {"early": early, "received": [first.body, late.body]}

    # -- steps

    def connect(self, client: str | None = None) -> jmsish.Connection:
        client_id = None if client is None else f"{client}-{self.unique}"
        return self.stack.enter_context(retry_client_id(lambda: jmsish.connect(self.url, client_id=client_id)))

    def publish(self, *bodies: str) -> None:
        with self.session.create_producer(self.topic) as producer:
            for body in bodies:
                producer.send(body)

    def send_weights(self, destination: jmsish.Destination, *weights: int) -> None:
        with self.session.create_producer(destination) as producer:
            for weight in weights:
                colour = "blue" if weight == 4 else "red"
                producer.send(f"w{weight}", properties={"weight": weight, "colour": colour})


def drain_each(consumers: Sequence[jmsish.MessageConsumer], count: int) -> list[list[Any]]:
    """Return the bodies per consumer once they have received `count` messages in total."""
    received: list[list[Any]] = [[] for _ in consumers]
    deadline = time.monotonic() + TIMEOUT
    while sum(map(len, received)) < count and time.monotonic() < deadline:
        for bodies, consumer in zip(received, consumers, strict=True):
            bodies += drain(consumer)
    return received


def drain_all(*consumers: jmsish.MessageConsumer, count: int) -> list[Any]:
    return sorted(body for bodies in drain_each(consumers, count) for body in bodies)


def browse(browser: jmsish.QueueBrowser) -> list[Any]:
    with browser:
        return [message.body for message in browser]


def raises(action: Callable[[], Any]) -> bool:
    try:
        action()
    except jmsish.JMSError:
        return True
    return False
