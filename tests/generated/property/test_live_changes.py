"""Seeded changes to a running broker, beside transactions, blocked producers, selectors, groups and absent subscribers.

After each step, every confirmed message is accounted for, and nobody waits while there is work or room. In the end,
the emptied broker holds no more than at the start. The model works out the routes for itself.
"""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

import pytest

from jmsish.codec.message import AMQP_VALUE, Header, encode_message
from jmsish.codec.states import ACCEPTED, Modified
from tests.support.broker.pubsub import attach, durable, publisher, selector
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import Receiver, Sender, World, body_of, in_transaction

QUEUES = ("a", "b", "c")
KEYS = ("eu", "us")
COLOURS = ("red", "blue")
STEPS = 150


@dataclass(eq=False)
class Producer:
    end: Sender
    address: str | None
    """None for an anonymous link."""
    last_route: str | None = None


@dataclass(eq=False)
class Consumer:
    end: Receiver
    queue: str
    colour: str | None = None
    priority: int = 0


@dataclass
class Post:
    body: str
    route: str
    queues: set[str]


@dataclass
class Transaction:
    id: bytes
    posts: list[Post] = field(default_factory=list)
    accepted: list[tuple[str, str]] = field(default_factory=list)
    is_doomed: bool = False


class Model:
    """A route is a queue's name, ``x/KEY`` or the topic ``news``. A body is ``NUMBER COLOUR GROUP``."""

    def __init__(self, world, seed):
        self.world = world
        self.random = Random(seed)
        # Few queues and some kinds of step make the rare combinations likely.
        self.names = QUEUES[: self.random.choice((2, 2, 3))]
        self.weights = [weight * self.random.choice((0.2, 1, 3)) for weight in self.ACTIONS.values()]
        self.expected = Counter()
        self.sent = 0
        self.bindings = set()
        self.alternate = None
        self.unroutable = "discard"
        self.has_news_exchange = False
        self.peers = {}
        self.subscriptions = {}
        for name in self.names:
            self.declare_queue(name)
        self.broker.declare_exchange("x", "topic")
        self.broker.exchange("amq.fanout").bind("a")
        self.connect()
        self.baseline = self.measure()

    @property
    def broker(self):
        return self.world.broker

    def connect(self):
        self.peer = self.world.connect("client")
        self.controller = self.peer.controller()
        self.transaction = Transaction(self.controller.declare())
        self.producers = []
        self.consumers = []
        self.routed = 0

    def measure(self):
        (connection,) = self.broker.connections()
        exchanges = self.broker.nodes.exchanges
        queues = self.broker.nodes.queues.values()
        return {
            "memory": self.broker.memory_used(),
            "links": (connection.senders, connection.receivers, self.peer.connection.engine.remote_link_count),
            "publishers": sum(len(exchange.publishers) for exchange in exchanges) + len(exchanges.blocked_publishers),
            "users": sum(len(queue.producers) + len(queue.consumers) for queue in queues),
            "waiting": sum(len(queue.blocked_producers or ()) + queue.waiting_consumers for queue in queues),
            "topic bindings": exchanges.topic.table.size,
        }

    def find_queues(self, route):
        if route == "news":
            return set(self.subscriptions.values())
        if route in self.names:
            return {route}
        bound = {queue for queue, key in self.bindings if route == f"x/{key}"}
        return bound or ({"a"} if self.alternate else set())

    def count_bodies(self, *names):
        return Counter(body for name in names for body in self.world.bodies(name, acquired=True))

    def count_all(self):
        return self.count_bodies(*self.broker.nodes.queues)

    # Changes

    def declare_queue(self, name=None):
        choose = self.random.choice
        self.broker.declare_queue(
            name or choose([*self.names, *self.subscriptions.values()]),
            overflow="block",
            max_messages=choose((0, 0, 1, 3)),
            group_window=choose((0, 1, 2)),
            sticky_groups=choose((True, False)),
            exclusive_consumer=choose((True, False)),
            redelivery_delay=choose((0, 5)),
            max_delivery_attempts=0,
        )

    def update_exchange(self):
        self.alternate = self.random.choice((None, "amq.fanout"))
        self.unroutable = self.random.choice(("discard", "reject", "release"))
        self.broker.declare_exchange("x", "topic", alternate=self.alternate, unroutable=self.unroutable)

    def rebind(self):
        wanted = {(name, key) for name in self.names for key in KEYS if self.random.random() < 0.4}
        change = sorted(wanted - self.bindings), sorted(self.bindings - wanted)
        self.bindings = wanted
        if self.random.random() < 0.5:
            self.broker.exchange("x").rebind(*change)
        else:
            freeze = self.broker.freezes.acquire(["x"], self)
            freeze.hold_of("x").changes.rebind(*change)
            self.broker.freezes.release(freeze)

    def toggle_redirect(self):
        if self.peers:
            self.broker.end_redirect(self.random.choice(list(self.peers)))
            self.peers = {}
        else:
            first, second = self.random.sample(self.names, 2)
            self.broker.redirect(first, second)
            self.peers = {first: second, second: first}

    def toggle_news_exchange(self):
        self.has_news_exchange = not self.has_news_exchange
        if self.has_news_exchange:
            self.broker.declare_exchange("news", self.random.choice(("topic", "fanout", "direct", "headers")))
            return
        for queue in self.subscriptions.values():
            self.expected -= self.count_bodies(queue)
            self.forget_queue(queue)
        self.subscriptions.clear()
        self.producers = [each for each in self.producers if each.address != "news"]
        self.broker.delete_exchange("news")

    def replace_queue(self):
        name = self.random.choice(self.names)
        own = self.count_bodies(name)
        diverted = self.count_bodies(self.peers[name]) if name in self.peers else None
        self.broker.delete_queue(name)
        if diverted is None:
            self.expected -= own
        else:
            deleted = self.expected - self.count_all()
            assert deleted <= own + diverted
            self.expected -= deleted
            self.peers = {}
        self.transaction.is_doomed |= any(post.route == name for post in self.transaction.posts)
        self.transaction.is_doomed |= any(queue == name for queue, _ in self.transaction.accepted)
        self.forget_queue(name)
        self.declare_queue(name)
        self.broker.exchange("amq.fanout").bind("a")

    def forget_queue(self, name):
        self.bindings = {binding for binding in self.bindings if binding[0] != name}
        self.producers = [each for each in self.producers if each.address != name]
        self.consumers = [each for each in self.consumers if each.queue != name]
        self.transaction.accepted = [each for each in self.transaction.accepted if each[0] != name]
        for post in self.transaction.posts:
            post.queues.discard(name)

    def crash(self):
        if isinstance(self.world, StoredWorld):
            self.world.crash()
            self.connect()

    def wait(self):
        self.world.advance(10)

    # Clients

    def add_producer(self):
        address = self.random.choice((*self.names, "x/eu", "x/us", "x", "news", None))
        end = publisher(self.peer) if address == "news" else self.peer.sender(address)
        self.producers.append(Producer(end, address, None if address == "x" else address))

    def send(self):
        ready = [each for each in self.producers if each.end.link.credit > 0]
        if not ready:
            return self.add_producer()
        choose = self.random.choice
        producer = choose(ready)
        address = producer.address or choose((*self.names, "x"))
        key = choose(KEYS) if address == "x" else None
        route = producer.last_route = f"x/{key}" if key else address
        colour = choose(COLOURS)
        group = choose((None, "g", "g", "h"))
        self.sent += 1
        post = Post(f"{self.sent} {colour} {group}", route, self.find_queues(route))
        payload = encode_message(
            header=Header(durable=True),
            properties=[None, None, address, key, *[None] * 6, group],
            application_properties={"colour": colour},
            body=(AMQP_VALUE, post.body),
        )
        state = choose((None, in_transaction(self.transaction.id)))
        (outcome,) = producer.end.send_payload(payload, state=state)
        assert ((outcome.outcome if state else outcome) == ACCEPTED) == (not self.is_refused(post))
        self.routed += bool(post.queues) and route.startswith("x/")
        if state is None:
            self.expected[post.body] += len(post.queues)
        elif post.queues:
            self.transaction.posts.append(post)

    def is_refused(self, post):
        return not post.queues and post.route.startswith("x/") and self.unroutable != "discard"

    def add_consumer(self):
        name = self.random.choice(self.names)
        colour = self.random.choice((None, None, *COLOURS))
        priority = self.random.randrange(3)
        end = attach(
            self.peer,
            f"consumer {self.broker.next_number()}",
            session=self.peer.begin(),
            address=name,
            credit=self.random.choice((1, 100)),
            filter=colour and selector(f"colour = '{colour}'"),
            link={"properties": {"priority": priority}},
        )
        self.consumers.append(Consumer(end, name, colour, priority))

    def subscribe(self):
        name = self.random.choice(("billing", "audit"))
        if all(each.queue != self.subscriptions.get(name) for each in self.consumers):
            end = durable(self.peer, name, session=self.peer.begin(), credit=1)
            self.subscriptions[name] = next(each.queue for each in self.broker.subscriptions() if each.name == name)
            self.consumers.append(Consumer(end, self.subscriptions[name]))

    def pick_consumer(self):
        if not self.consumers:
            self.add_consumer()
        return self.random.choice(self.consumers)

    def remove_consumer(self):
        consumer = self.pick_consumer()
        self.consumers.remove(consumer)
        consumer.end.session.end()

    def drain(self):
        end = self.pick_consumer().end
        end.flow(2, drain=True)
        assert end.link.credit == 0, "a drain was not answered"
        end.flow(self.random.choice((0, 100, 100)))

    def settle(self):
        holders = [each for each in self.consumers if each.end.arrived]
        if not holders:
            return
        consumer = self.random.choice(holders)
        deliveries = consumer.end.take()
        bodies = [body_of(delivery.payload) for delivery in deliveries]
        enlisted = in_transaction(self.transaction.id, ACCEPTED)
        outcome = self.random.choice((ACCEPTED, enlisted, Modified(delivery_failed=True)))
        consumer.end.dispose(deliveries, outcome)
        if outcome is ACCEPTED:
            self.expected.subtract(bodies)
        elif outcome is enlisted:
            self.transaction.accepted += [(consumer.queue, body) for body in bodies]

    def commit(self):
        transaction = self.transaction
        must_fail = transaction.is_doomed or any(map(self.is_refused, transaction.posts))
        assert self.controller.commit(transaction.id) == ("amqp:transaction:rollback" if must_fail else None)
        self.routed -= sum(post.route.startswith("x/") and not post.queues for post in transaction.posts)
        if not must_fail:
            self.expected.update({post.body: len(post.queues) for post in transaction.posts})
            self.expected.subtract(body for _, body in transaction.accepted)
        self.transaction = Transaction(self.controller.declare())

    def roll_back(self):
        assert self.controller.roll_back(self.transaction.id) is None
        self.transaction = Transaction(self.controller.declare())

    ACTIONS = {
        declare_queue: 4, update_exchange: 2, rebind: 4, toggle_redirect: 2, toggle_news_exchange: 1, replace_queue: 1,
        crash: 0.3, wait: 1, add_producer: 3, send: 20, add_consumer: 3, subscribe: 2, remove_consumer: 3, drain: 5,
        settle: 10, commit: 3, roll_back: 1,
    }  # fmt: skip

    # Checks

    def check(self):
        self.world.run()
        for session in self.peer.engine.sessions.values():
            for link in list(session.links.values()):
                if link.context.detached:
                    link.detach(closed=True)
        self.world.run()
        assert not (self.peer.closed or self.peer.failed)
        assert self.count_all() == self.expected
        assert self.broker.exchange("x").routed == self.routed
        for each in (*self.producers, *self.consumers):
            assert not each.end.detached
        for producer in self.producers:
            assert producer.end.link.credit > 0 or self.is_full(producer.last_route), f"{producer} waits despite room"
        for name in self.broker.nodes.queues:
            self.check_dispatch(name)
            self.check_groups_are_freed(self.broker.nodes.queues[name])

    def is_full(self, route):
        views = [self.world.queue(self.peers.get(name, name)) for name in self.find_queues(route)]
        return any(0 < view.settings.max_messages <= view.depth for view in views)

    def check_dispatch(self, name):
        view = self.world.queue(name)
        consumers = [each for each in self.consumers if each.queue == name]
        if not consumers or (view.settings.exclusive_consumer and view.acquired):  # a handover may be under way
            return
        if view.settings.exclusive_consumer:
            consumers = [max(consumers, key=lambda each: each.priority)]
        available = self.world.bodies(name)
        busy_groups = {body.split()[2] for body in self.count_bodies(name) - Counter(available)}
        for body in available:
            _, colour, group = body.split()
            willing = [each.end.link.credit > 0 and each.colour in (None, colour) for each in consumers]
            if group != "None" and group in busy_groups:
                continue
            may_have_owner = group != "None" and view.settings.sticky_groups
            assert not (all(willing) if may_have_owner else any(willing)), f"{body} waits in {name} despite a consumer"

    def check_groups_are_freed(self, queue):
        if queue.groups is not None and not queue.groups.by_id:
            assert not queue.groups._heads
            assert not any(search._skipped for search in queue.searches or ())

    def run(self):
        for action in self.random.choices(list(self.ACTIONS), self.weights, k=STEPS):
            print(action.__name__)
            action(self)
            self.check()
        self.commit()
        self.empty()
        assert not +self.expected
        assert self.measure() == self.baseline

    def empty(self):
        while self.consumers:
            self.remove_consumer()
        for producer in self.producers:
            producer.end.detach()
        self.world.run()
        self.world.advance(3600)
        for name in list(self.broker.nodes.queues):
            end = self.peer.receiver(name, credit=1000)
            while deliveries := end.take():
                self.expected.subtract(body_of(delivery.payload) for delivery in deliveries)
                end.accept(deliveries)
            end.detach()
        for name in self.subscriptions:
            durable(self.peer, name).detach()


def list_seeds(in_ci, total):
    return [pytest.param(seed, marks=() if seed < in_ci else pytest.mark.extended) for seed in range(total)]


@pytest.fixture(autouse=True)
def short_scans(monkeypatch):
    """Make a selector's scan of even a few messages last several broker steps."""
    monkeypatch.setattr("jmsish.broker.server.broker.SCAN_BUDGET", 1)


@pytest.mark.parametrize("seed", list_seeds(50, 300))
def test_changes_lose_and_stall_nothing(seed):
    Model(World(), seed).run()


@pytest.mark.parametrize("seed", list_seeds(10, 100))
def test_changes_lose_and_stall_nothing_with_a_store(seed, tmp_path):
    world = StoredWorld(tmp_path, paged=seed % 2)
    try:
        Model(world, 1000 + seed).run()
    finally:
        world.store.close()
