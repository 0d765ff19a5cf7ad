"""Messages are charged about what they really cost, and give it back."""

import gc
import tracemalloc

import pytest

from jmsish.codec import encode, encode_described
from jmsish.codec.termini import Source, Target
from jmsish.types import Symbol
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import World, in_transaction

COUNT = 600
DELAY = encode_described(0x72, encode({Symbol("x-opt-delivery-delay"): 1_000_000}))


def group(name):
    return encode_described(0x73, encode([None] * 10 + [name]))


KINDS = {
    "plain": lambda number: {},
    "expiry": lambda number: {"ttl": 1_000_000},
    "delay": lambda number: {"annotations": DELAY},
    "one group": lambda number: {"properties": group("all")},
    "group and expiry": lambda number: {"ttl": 1_000_000, "properties": group(f"{number:036}")},
    "long group name": lambda number: {"properties": group(f"{number:02000}")},
}


@pytest.fixture(params=["memory", "store"])
def world(request, tmp_path):
    if request.param == "memory":
        yield World()
    else:
        world = StoredWorld(tmp_path, paged=True)
        yield world
        world.store.close()


def allocated(action):
    tracemalloc.start()
    try:
        action()
        gc.collect(1)
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def fill(sender, kind, start=0):
    for number in range(start, start + COUNT):
        sender.send("x", durable=True, settled=True, run=number % 20 == 19, **KINDS[kind](number))


@pytest.mark.parametrize("kind", KINDS)
def test_charge_covers_the_cost(world, kind):
    sender = world.connect().sender()
    fill(sender, kind)  # fills the caches
    before = world.broker.memory_used()
    cost = allocated(lambda: fill(sender, kind, COUNT))
    charge = world.broker.memory_used() - before
    assert cost < 1.1 * charge
    assert charge < 2 * cost + 200 * COUNT


def test_purge_frees_groups_and_deadlines(world):
    fill(world.connect().sender(), "group and expiry")
    world.queue().purge()
    world.run()
    assert world.broker.memory_used() == 0
    queue = world.broker.nodes.queues["q"]
    assert (len(queue.groups.by_id), len(queue.schedule)) == (0, 0)


@pytest.mark.parametrize("transacted", [False, True])
def test_fan_out_stays_within_the_budget(tmp_path, transacted):
    world = StoredWorld(tmp_path)
    world.broker.memory.limit = world.broker.memory.process_limit = 1_000_000
    peer = world.connect()
    for _ in range(50):
        peer.receiver(source=Source(address="news", expiry_policy="never", capabilities=("topic",)))
    sender, controller = peer.sender(target=Target(address="news", capabilities=("topic",))), peer.controller()
    txn_id = controller.declare()
    for number in range(60):
        state = in_transaction(txn_id) if transacted else None
        sender.send("x", durable=True, state=state, **KINDS["group and expiry"](number))
    assert controller.commit(txn_id) is None
    assert 500_000 < world.broker.memory_used() < 1_100_000
    world.store.close()
