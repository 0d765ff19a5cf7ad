"""Random subscription operations, checked against a model of JMS 3.1, section 8.3.

The model decides which consumers are refused and which messages each subscription collects. Messages must arrive in
order, marked as redelivered only if the application has received them before.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

import jmsish
from jmsish import AcknowledgeMode

CLIENT_IDS: list[str | None] = ["alice", None, None]
"""The client id of each connection."""
KINDS = ("plain", "shared", "durable", "shared durable")
RED = "colour = 'red'"
MODES: list[dict[str, Any]] = [{"transacted": True}, {"acknowledge_mode": AcknowledgeMode.CLIENT}]
index = st.integers(0, 5)
sometimes, seldom = st.sampled_from([False, False, False, True]), st.sampled_from([False] * 9 + [True])


@dataclass(eq=False)
class SubscriptionModel:
    """The model of a subscription. `definition` is (topic, selector, no_local)."""

    kind: str
    owner: str | None
    definition: tuple[str, str | None, bool]
    creator: Client
    waiting: dict[int, int] = field(default_factory=dict)
    """The redelivery count of each waiting message, by message number."""
    readers: set[Client] = field(default_factory=set)
    """All clients that ever consumed from it. With only one, the next message is predictable."""

    def matches(self, publisher: Client, topic: str, colour: str) -> bool:
        expected, selector, no_local = self.definition
        local = publisher is self.creator if self.kind == "plain" else publisher.owner == self.owner
        return topic == expected and (selector is None or colour == "red") and not (no_local and local)


@dataclass(eq=False)
class Subscriber:
    """A consumer. After closing, it stays attached while it has unacknowledged messages."""

    client: Client
    sub: SubscriptionModel
    consumer: Any
    name: str
    open: bool = True
    unacknowledged: dict[int, int] = field(default_factory=dict)

    @property
    def attached(self) -> bool:
        return self.open or bool(self.unacknowledged)


class Client:
    def __init__(self, url: str, owner: str | None, mode: dict[str, Any]) -> None:
        self.owner = owner
        self.connection = jmsish.connect(url, client_id=owner)
        self.session = self.connection.create_session(**mode)
        self.publishing = self.connection.create_session()
        self.last: Any = None


class Subscribing(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.broker = jmsish.EmbeddedBroker()
        self.broker.start()
        self.clients: list[Client | None] = [None] * len(CLIENT_IDS)
        self.subs: dict[tuple[str, str | None, str], SubscriptionModel] = {}
        """Named subscriptions by (namespace, client id, name)."""
        self.subscribers: list[Subscriber] = []
        self.published = 0

    # --- Clients

    def client(self, number: int) -> Client:
        slot = number % len(CLIENT_IDS)
        found = self.clients[slot]
        if found is None:
            found = self.clients[slot] = Client(self.broker.url, CLIENT_IDS[slot], MODES[number % len(MODES)])
        return found

    @initialize(
        kinds=st.lists(st.sampled_from(KINDS[1:]), min_size=1, max_size=4), prefetch=st.sampled_from([0, 3]), mode=index
    )
    def set_up(self, kinds: list[str], prefetch: int, mode: int) -> None:
        """Create some subscriptions, publish, and receive one message on each."""
        for number, kind in enumerate(kinds):
            self.subscribe(number * 3 * (mode % 2), kind, False, False, False, False, prefetch)
        self.publish(mode, False, "red", 5)
        for number in range(len(kinds)):
            self.receive(number, 1)

    @rule(number=index, enabled=sometimes)
    def close_client(self, number: int, enabled: bool) -> None:
        """Occasionally close a connection. Only its unacknowledged messages count as redelivered."""
        if enabled:
            self.end(number)

    def end(self, number: int) -> None:
        slot = number % len(CLIENT_IDS)
        client, self.clients[slot] = self.clients[slot], None
        if client is not None:
            client.connection.close()
            self.requeue(client)
            for subscriber in [subscriber for subscriber in self.subscribers if subscriber.client is client]:
                subscriber.open = False
                self.leave(subscriber)

    def requeue(self, client: Client) -> None:
        for subscriber in [subscriber for subscriber in self.subscribers if subscriber.client is client]:
            for number, count in subscriber.unacknowledged.items():
                subscriber.sub.waiting[number] = count + 1
            subscriber.unacknowledged.clear()
            self.leave(subscriber)

    def leave(self, subscriber: Subscriber) -> None:
        """Remove a detached consumer. A non-durable subscription ends with its last consumer."""
        if subscriber.attached or subscriber not in self.subscribers:
            return
        self.subscribers.remove(subscriber)
        if subscriber.sub.kind == "shared" and not self.attached(subscriber.sub):
            self.subs = {key: sub for key, sub in self.subs.items() if sub is not subscriber.sub}

    def attached(self, sub: SubscriptionModel) -> list[Subscriber]:
        return [subscriber for subscriber in self.subscribers if subscriber.sub is sub and subscriber.attached]

    # --- Subscribing

    @rule(
        number=index,
        kind=st.sampled_from(KINDS),
        other_name=sometimes,
        other_topic=seldom,
        with_selector=sometimes,
        ignore_own=sometimes,
        prefetch=st.sampled_from([0, 1, 3, 1000]),
    )
    def subscribe(
        self,
        number: int,
        kind: str,
        other_name: bool,
        other_topic: bool,
        with_selector: bool,
        ignore_own: bool,
        prefetch: int,
    ) -> None:
        name, topic, selector = "b" if other_name else "a", "u" if other_topic else "t", RED if with_selector else None
        client = self.client(number)
        no_local = ignore_own and not kind.startswith("shared")
        definition = (topic, selector, no_local)
        refused = self.refusal_reason(client, kind, name, definition)
        try:
            consumer = self.create_consumer(client, kind, name, definition, prefetch)
        except jmsish.JMSError as error:
            assert refused, f"{kind} {name} {definition} by {client.owner} was refused: {error}"
            return
        assert not refused, f"{kind} {name} {definition} by {client.owner} should be refused: {refused}"
        sub = self.find_or_create(client, kind, name, definition)
        sub.readers.add(client)
        self.subscribers.append(Subscriber(client, sub, consumer, name))

    def create_consumer(
        self, client: Client, kind: str, name: str, definition: tuple[str, str | None, bool], prefetch: int
    ) -> Any:
        session, (topic, selector, no_local) = client.session, definition
        destination = session.create_topic(topic)
        if kind == "plain":
            return session.create_consumer(destination, selector, no_local=no_local, prefetch=prefetch)
        if kind == "shared":
            return session.create_shared_consumer(destination, name, selector, prefetch=prefetch)
        if kind == "durable":
            return session.create_durable_consumer(destination, name, selector, no_local=no_local, prefetch=prefetch)
        return session.create_shared_durable_consumer(destination, name, selector, prefetch=prefetch)

    def refusal_reason(self, client: Client, kind: str, name: str, definition: tuple[str, str | None, bool]) -> str:
        """Return why the consumer must be refused, or an empty string. Some refusals also detach old links."""
        if kind == "plain":
            return ""
        if kind == "durable" and client.owner is None:
            return "no client id"
        sub = self.subs.get(self.key(client, kind, name))
        if sub is None:
            return ""
        active = [subscriber for subscriber in self.attached(sub) if subscriber.open]
        if sub.kind != kind:
            if not active:
                for subscriber in self.attached(sub):
                    self.detach(subscriber)
            return f"it is {sub.kind}"
        if kind == "durable":
            return "it has a consumer" if active else ""
        return "it is in use with other settings" if self.attached(sub) and sub.definition != definition else ""

    def detach(self, subscriber: Subscriber) -> None:
        """Detach a closed consumer from its subscription while it keeps its unacknowledged messages."""
        subscriber.sub, shadow = (
            SubscriptionModel(
                subscriber.sub.kind, subscriber.sub.owner, subscriber.sub.definition, subscriber.sub.creator
            ),
            subscriber.sub,
        )
        subscriber.sub.waiting = shadow.waiting  # Requeued messages still return to the subscription.

    def key(self, client: Client, kind: str, name: str) -> tuple[str, str | None, str]:
        return ("durable" if "durable" in kind else "shared", client.owner, name)

    def find_or_create(
        self, client: Client, kind: str, name: str, definition: tuple[str, str | None, bool]
    ) -> SubscriptionModel:
        if kind == "plain":
            return SubscriptionModel(kind, client.owner, definition, client)
        key = self.key(client, kind, name)
        sub = self.subs.get(key)
        if sub is not None and kind == "durable":
            for subscriber in self.attached(sub):
                self.detach(subscriber)
        if sub is None or sub.definition != definition:
            sub = self.subs[key] = SubscriptionModel(kind, client.owner, definition, client)
        return sub

    # --- Messages

    @rule(number=index, other_topic=seldom, colour=st.sampled_from(["red", "blue"]), count=st.integers(1, 4))
    def publish(self, number: int, other_topic: bool, colour: str, count: int) -> None:
        topic = "u" if other_topic else "t"
        client = self.client(number)
        producer = client.publishing.create_producer(client.publishing.create_topic(topic))
        for _ in range(count):
            self.published += 1
            producer.send(f"m{self.published}", properties={"colour": colour})
            for sub in {
                *self.subs.values(),
                *(subscriber.sub for subscriber in self.subscribers if subscriber.sub.kind == "plain"),
            }:
                if sub.matches(client, topic, colour):
                    sub.waiting[self.published] = 0
        producer.close()

    @precondition(lambda self: any(subscriber.open for subscriber in self.subscribers))
    @rule(number=index, count=st.integers(1, 5))
    def receive(self, number: int, count: int) -> None:
        readers = [subscriber for subscriber in self.subscribers if subscriber.open]
        if not readers:
            return
        subscriber = readers[number % len(readers)]
        for _ in range(count):
            message = subscriber.consumer.receive(timeout=0)
            if message is None:
                if len(subscriber.sub.readers) == 1:
                    assert not subscriber.sub.waiting, f"{subscriber.sub} has more"
                return
            received = int(message.body[1:])
            assert received in subscriber.sub.waiting, f"{received} is not in {subscriber.sub}"
            if len(subscriber.sub.readers) == 1:
                assert received == min(subscriber.sub.waiting), f"{received} comes before {min(subscriber.sub.waiting)}"
            seen = subscriber.sub.waiting.pop(received)
            assert message.delivery_count == seen + 1 and message.jms_redelivered == (seen > 0)
            subscriber.unacknowledged[received] = seen
            subscriber.client.last = message

    @rule(number=index)
    def settle(self, number: int) -> None:
        client = self.client(number)
        if client.session.transacted:
            client.session.commit()
        elif client.last is not None:
            client.last.acknowledge()
        for subscriber in [subscriber for subscriber in self.subscribers if subscriber.client is client]:
            subscriber.unacknowledged.clear()
            self.leave(subscriber)

    @rule(number=index)
    def roll_back(self, number: int) -> None:
        client = self.client(number)
        if client.session.transacted:
            client.session.rollback()
        else:
            client.session.recover()
        self.requeue(client)

    # --- Closing

    @precondition(lambda self: any(subscriber.open for subscriber in self.subscribers))
    @rule(number=index)
    def close_consumer(self, number: int) -> None:
        readers = [subscriber for subscriber in self.subscribers if subscriber.open]
        subscriber = readers[number % len(readers)]
        subscriber.consumer.close()
        subscriber.open = False
        self.leave(subscriber)

    @rule(number=index, name=st.sampled_from("aaabc"))
    def unsubscribe(self, number: int, name: str) -> None:
        client = self.client(number)
        key = ("durable", client.owner, name)
        sub = self.subs.get(key)
        held = sub is not None and any(
            subscriber.attached for subscriber in self.subscribers if subscriber.sub.waiting is sub.waiting
        )
        try:
            client.session.unsubscribe(name)
        except jmsish.InvalidDestinationError:
            assert sub is None
        except jmsish.JMSError as error:
            assert held, f"unsubscribe of an unused subscription failed: {error}"
        else:
            assert sub is not None and not held
            del self.subs[key]

    @invariant()
    def subscription_count_matches(self) -> None:
        queues = {binding.queue for binding in self.broker.exchange("amq.topic").bindings()}
        plain = {id(subscriber.sub) for subscriber in self.subscribers if subscriber.sub.kind == "plain"}
        assert len(queues) == len(self.subs) + len(plain)

    def teardown(self) -> None:
        """Close all clients, then check the remaining messages of each durable subscription."""
        try:
            for slot in range(len(CLIENT_IDS)):
                self.end(slot)
            for (_, owner, name), sub in self.subs.items():
                client = Client(self.broker.url, owner, MODES[0])
                consumer = self.create_consumer(client, sub.kind, name, sub.definition, 1000)
                for number, count in sorted(sub.waiting.items()):
                    message = consumer.receive(timeout=5)
                    assert message is not None and (message.body, message.delivery_count) == (f"m{number}", count + 1)
                assert consumer.receive(timeout=0) is None
                client.session.commit()
                consumer.close()
                client.session.unsubscribe(name)
                client.connection.close()
            assert not list(self.broker.exchange("amq.topic").bindings())
        finally:
            for left in self.clients:
                if left is not None:
                    left.connection.close()
            self.broker.stop()


TestSubscribing = Subscribing.TestCase
TestSubscribing.settings = settings(settings.default, stateful_step_count=30)
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)
