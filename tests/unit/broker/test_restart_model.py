"""After any sequence of operations, a restart or a crash leaves the broker's durable state as it was."""

import random
from contextlib import suppress

import pytest

from jmsish.broker import Binding, StoreError
from jmsish.broker.store_records import Changes
from jmsish.codec import encode, encode_described
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, Rejected
from jmsish.codec.termini import Source, Target
from jmsish.errors import JMSError
from jmsish.types import Described, Symbol
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import in_transaction

CONFIG = {
    "queues": {"audit": {}, "orders": {"max_delivery_attempts": 2}},
    "exchanges": {"shop": {"type": "direct"}},
    "bindings": [
        {"exchange": "shop", "queue": "orders", "key": "a"},
        {"exchange": "shop", "queue": "audit", "key": "b", "arguments": {"qpid.exclusive-binding": True}},
        {"exchange": "amq.topic", "queue": "orders", "key": "a"},
    ],
}
QUEUES = ("audit", "orders", "q", "zebra")
EXCHANGES = ("shop", "amq.topic", "x", "y")
QUEUE_SETTINGS = (
    {},
    {"max_messages": 1, "overflow": "drop-head"},
    {"max_messages": 2, "overflow": "drop-head"},
    {"max_delivery_attempts": 1, "dead_letter": "zebra"},
    {"expiry_address": "q"},
)
ARGUMENTS = (None, None, {"qpid.exclusive-binding": True}, {"x-filter-jms-selector": "n > 1"})
SELECTOR = {Symbol("selector"): Described(Symbol("apache.org:selector-filter:string"), "n = 1")}
SAMPLES = [encode_described(0x74, encode({"n": n})) + encode_described(0x77, encode("")) for n in range(3)]


def snapshot(world):
    broker, state = world.broker, {}
    for queue in broker.queues():
        state["queue", queue.name] = queue.settings, queue.redirected_to, world.bodies(queue.name)
    for exchange in broker.nodes.exchanges:
        state["exchange", exchange.name] = exchange.type, exchange.settings, exchange.sequence
        for active in exchange.table:
            accepted = [active.accepts is None or active.accepts(sample, 0, None) for sample in SAMPLES]
            state["binding", exchange.name, active.target, active.binding.key] = active.binding.arguments, accepted
    for each in broker.nodes.subscriptions:
        state["subscription", each.queue.name] = str(each.spec), each.spec.exchange.deleted
    return state


class Operator:
    """Makes random changes. Those that the broker refuses change nothing."""

    def __init__(self, world, seed):
        self.world = world
        self.random = random.Random(seed)
        self.choice = self.random.choice
        self.deleted = set()
        """The configured queues that were deleted since the last start."""
        self.sent = 0

    def step(self):
        actions = [self.bind] * 5 + [self.send] * 4 + [self.unbind, self.declare_queue, self.declare_exchange] * 2
        actions += [self.delete_queue, self.delete_exchange, self.subscribe, self.redirect, self.settle, self.purge]
        with suppress(JMSError, ValueError):
            self.choice(actions)(self.world.broker)
        self.world.advance(self.choice((0, 0, 1)))

    def queue(self):
        return self.choice([*QUEUES, *(each.queue for each in self.world.broker.subscriptions())])

    def declare_queue(self, broker):
        broker.declare_queue(self.choice(QUEUES), **self.choice(QUEUE_SETTINGS))

    def delete_queue(self, broker):
        name = self.queue()
        broker.delete_queue(name)
        self.deleted.update({name} & CONFIG["queues"].keys())

    def declare_exchange(self, broker):
        name = self.choice(EXCHANGES)
        settings = {"alternate": self.choice((None, *EXCHANGES)), "sequence": self.choice((True, False))}
        if name in ("x", "y"):
            settings["auto_delete"] = self.choice((True, False))
        broker.declare_exchange(name, self.choice(("direct", "topic")), **settings)

    def delete_exchange(self, broker):
        broker.delete_exchange(self.choice(("x", "y")))

    def bind(self, broker):
        exchange = broker.nodes.exchanges.require(self.choice(EXCHANGES))
        target, kind = self.choice([(self.queue(), "queue")] * 4 + [(self.choice(EXCHANGES), "exchange")])
        changes = exchange.changes()
        changes.add(Binding(exchange.name, target, self.choice("ab"), self.choice(ARGUMENTS), kind), replace=True)
        changes.commit()

    def unbind(self, broker):
        bindings = [(exchange, active.binding) for exchange in broker.nodes.exchanges for active in exchange.table]
        if bindings:
            exchange, binding = self.choice(sorted(bindings, key=lambda pair: repr(pair[1])))
            exchange.rebind(remove=[binding])

    def subscribe(self, broker):
        address, selector = f"{self.choice(EXCHANGES)}/a", self.choice(({}, {"filter": SELECTOR}))
        peer = self.world.connect("client")
        source = Source(address=address, expiry_policy="never", capabilities=("topic",), **selector)
        peer.session.receiver(self.choice("st"), source=source, target=Target(), context=peer.sender("$management"))
        self.world.run()
        peer.close()

    def redirect(self, broker):
        broker.redirect(*self.random.sample(QUEUES, 2)) if self.choice((0, 1)) else broker.end_redirect(self.queue())

    def send(self, broker):
        exchange = self.choice(EXCHANGES)
        address = f"{exchange}/a" if broker.nodes.exchanges.get(exchange) and self.choice((0, 1)) else None
        peer = self.world.connect()
        self.sent += 1
        ttl = self.choice((None, None, 1500))
        peer.sender(address or self.choice(QUEUES)).send(f"m{self.sent}", durable=True, ttl=ttl)
        peer.close()

    def settle(self, broker):
        peer = self.world.connect()
        receiver = peer.receiver(self.choice(QUEUES), credit=1)
        receiver.dispose(receiver.take(), self.choice((ACCEPTED, MODIFIED_FAILED, Rejected(None))))
        peer.close()

    def purge(self, broker):
        broker.queue(self.queue()).purge()

    def check_restart(self):
        world = self.world
        expected = snapshot(world)
        self.choice((world.crash, world.restart))()
        if self.deleted:
            configured = StoredWorld(world.directory.parent / "configured", CONFIG)
            configured.store.close()
            for key, value in snapshot(configured).items():
                if key[0] == "queue" and key[1] in self.deleted:
                    expected.setdefault(key, value)
                elif key[0] == "binding" and key[2].removeprefix("queue:") in self.deleted:
                    expected[key] = value
            self.deleted.clear()
        assert snapshot(world) == expected


@pytest.mark.parametrize("seed", range(6))
def test_restart_changes_nothing(tmp_path, seed):
    world = StoredWorld(tmp_path / "store", CONFIG, paged=bool(seed % 2))
    operator = Operator(world, seed)
    for _ in range(8):
        for _ in range(operator.choice((0, 10, 30))):
            operator.step()
        operator.check_restart()
    world.store.close()


@pytest.fixture
def world(tmp_path):
    world = StoredWorld(tmp_path, CONFIG)
    yield world
    world.store.close()


def keys(world, exchange="shop"):
    return sorted((binding.queue, binding.key) for binding in world.broker.exchange(exchange).bindings())


def test_start_without_the_configuration_is_no_edit_of_it(world):
    world.broker.exchange("shop").rebind(add=[("orders", "moved")], remove=[("orders", "a")])
    for world.config in (None, CONFIG):
        world.restart()
        assert keys(world) == [("audit", "b"), ("orders", "moved")]


def test_edited_settings_override_those_of_run_time(world):
    world.broker.declare_queue("orders", max_messages=7)
    world.broker.declare_exchange("shop", "direct", sequence=True)
    world.config = CONFIG | {
        "queues": {"audit": {}, "orders": {"max_messages": 9}},
        "exchanges": {"shop": {"type": "direct", "unroutable": "discard"}},
    }
    world.restart()
    assert world.queue("orders").settings.max_messages == 9
    assert not world.broker.exchange("shop").settings.sequence


def test_deleted_configured_exchange_returns_with_its_bindings(world):
    world.broker.delete_exchange("shop")
    world.broker.declare_exchange("shop", "direct")
    world.restart()
    assert keys(world) == [("audit", "b"), ("orders", "a")]


def replace_shop(world, **settings):
    world.broker.delete_exchange("shop")
    world.broker.declare_exchange("shop", "topic", **settings).bind("orders", "a")


@pytest.mark.parametrize("release", ["this", "0.2.0", "format 1"])
def test_configured_exchange_that_was_replaced_keeps_its_new_type(world, release, caplog):
    applied_bindings = world.broker._catalog.configured_bindings
    replace_shop(world, sequence=True)
    world.run()
    if release == "0.2.0":
        settings = dict(world.broker._catalog.configured_settings)
        del settings["exchange_type:shop"]
        world.store.write(Changes(definitions={("broker", "configured_settings"): settings}))
    elif release == "format 1":
        old = {("broker", "configured_settings"): None, ("broker", "configured_bindings"): applied_bindings}
        world.store.write(Changes(definitions=old))
    expected = snapshot(world)
    for _ in range(2):
        world.restart()
        assert snapshot(world) == expected
    assert "'shop' is stored as 'topic' but configured as 'direct'" in caplog.text
    world.broker.delete_exchange("shop")
    world.restart()
    assert world.broker.exchange("shop").type == "direct"
    assert keys(world) == [("audit", "b"), ("orders", "a")]


def test_subscription_brings_back_a_non_durable_replacement(world):
    replace_shop(world, durable=False)
    source = Source(address="shop/a.#", expiry_policy="never", capabilities=("topic",))
    world.connect().receiver(source=source).detach(closed=False)
    world.restart()
    world.connect().sender("shop/a.b").send("m", durable=True)
    assert world.bodies(world.broker.subscriptions()[0].queue) == ["m"]


@pytest.mark.parametrize("name", ["shop", "new"])
def test_edited_exchange_type_is_refused(world, name):
    world.broker.declare_exchange(name, "direct")
    world.config = {"exchanges": {name: {"type": "fanout"}}}
    with pytest.raises(StoreError, match="stored as 'direct' but configured as 'fanout'"):
        world.restart()


class RecklessOperator(Operator):
    """Also replaces the configured nodes, and changes durability."""

    def declare_queue(self, broker):
        name = self.choice((self.queue(), *EXCHANGES))
        broker.declare_queue(name, durable=self.choice((True, False)), **self.choice(QUEUE_SETTINGS))

    def declare_exchange(self, broker):
        settings = {name: self.choice((True, False)) for name in ("durable", "auto_delete")}
        kind = self.choice(("direct", "topic", "fanout", "headers"))
        broker.declare_exchange(self.choice(EXCHANGES), kind, alternate=self.choice((None, *EXCHANGES)), **settings)

    def delete_exchange(self, broker):
        broker.delete_exchange(self.choice(EXCHANGES))
        self.declare_exchange(broker)
        self.subscribe(broker)


def stored_messages(world):
    return {
        queue.name: world.bodies(queue.name)
        for queue in world.broker.queues()
        if queue.settings.durable and queue.depth
    }


@pytest.mark.parametrize("seed", range(4))
def test_broker_starts_after_any_change(world, seed):
    operator = RecklessOperator(world, seed)
    for _ in range(8):
        for _ in range(25):
            operator.step()
        expected = stored_messages(world)
        operator.choice((world.crash, world.restart))()
        assert stored_messages(world) == expected


def test_binding_of_a_queue_deleted_during_a_freeze_does_not_pass_to_its_successor(world):
    exchange = world.broker.declare_exchange("x", "direct")
    exchange.bind(world.broker.declare_queue("q").name, "key")
    world.run()
    world.broker.freezes.acquire(["x"], object())
    world.broker.delete_queue("q")
    world.broker.declare_queue("q")
    world.run()
    world.crash()
    assert keys(world, "x") == []


def test_adding_a_binding_writes_only_that_binding(world):
    exchange, written = world.broker.exchange("shop"), []
    exchange.rebind(add=[("orders", f"key-{number}") for number in range(100)])
    world.run()
    world.write_error = lambda changes: written.append(len(repr(changes.definitions)))
    exchange.bind("orders", "one more")
    world.run()
    assert 0 < sum(written) < 200


@pytest.mark.parametrize("syncs", range(3))
def test_crash_does_not_bring_back_a_displaced_message(world, syncs):
    world.broker.declare_queue("q", max_messages=1, overflow="drop-head")
    sender = world.connect().sender()
    sender.send("old", durable=True)
    world.sync_held = True
    sender.send("new", durable=True)
    for _ in range(syncs):
        world.sync_once()
    world.crash()
    assert world.bodies() == (["new"] if syncs else ["old"])


def test_send_that_is_itself_displaced_is_confirmed_only_once_that_is_stored(world):
    world.broker.declare_queue("q", max_messages=1, overflow="drop-head")
    peer = world.connect()
    sender = peer.sender()
    sender.send("acquired", durable=True)
    peer.receiver(credit=1)
    world.sync_held = True
    (answers,) = sender.send("displaced", durable=True)
    while not answers:
        world.sync_once()
    world.crash()
    assert world.bodies() == ["acquired"]


@pytest.mark.parametrize("restart", [False, True])
def test_redelivery_delay_ends_although_the_clock_is_set_back(world, restart):
    world.broker.declare_queue("q", redelivery_delay=2)
    peer = world.connect()
    peer.sender().send("a", durable=True)
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), MODIFIED_FAILED)
    world.clock.now -= 86400
    world.restart() if restart else world.advance(0)
    world.advance(1)
    assert world.bodies() == []
    world.advance(1)
    assert world.bodies() == ["a"]


@pytest.mark.parametrize("timeout", ["transaction_timeout", "transaction_idle_timeout"])
def test_timeouts_keep_their_length_when_the_clock_is_set_back(world, timeout):
    def begin():
        peer = world.connect()
        peer.sender().send("m", state=in_transaction(peer.controller().declare()))

    world.config = {"policy": {timeout: 10}}
    world.restart()
    begin()
    world.advance(5)
    world.clock.now -= 86400
    begin()
    world.advance(0)
    open_transactions = []
    for seconds in (4, 2, 5):
        world.advance(seconds)
        open_transactions.append(sum(map(posts, world.peers)))
    assert open_transactions == [2, 1, 0]


def posts(peer):
    return sum(len(transaction.posts) for transaction in peer.connection.transactions.values())
