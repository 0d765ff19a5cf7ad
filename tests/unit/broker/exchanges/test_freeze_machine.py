"""Stateful test of freezes: no loss, duplication, reordering, partial change or stranded waiter.

Publishers send through two exchanges, with and without transactions. Holders take nested freezes and commit, abort,
time out or disconnect. Other clients bind, delete queues and subscribe meanwhile.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from jmsish.broker.exchanges.freeze import Freeze
from jmsish.codec.states import ACCEPTED
from jmsish.codec.transactions import Discharge
from jmsish.errors import FreezeReentryError
from tests.support.broker.frozen import FreezeWorld
from tests.support.broker.pubsub import subscriber
from tests.support.broker.world import in_transaction
from tests.support.effort import examples

SETS = {"old": ("a1", "a2"), "new": ("b1", "b2")}
"""An exchange is bound to all queues of one set. A change switches it to the other set."""
EXCHANGES = ("x", "y")
OWNERS = ("one", "two")


class FreezeMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.world = FreezeWorld()
        self.world.queues(*SETS["old"], *SETS["new"])
        self.bound = dict.fromkeys(EXCHANGES, "old")
        for name in EXCHANGES:
            self.world.exchange(name, "fanout")
            for queue in SETS["old"]:
                self.world.bind(name, queue, "")
        self.peers = [self.world.connect() for _ in range(2)]
        self.senders = {
            (index, name): self.world.publisher(name, peer)
            for index, peer in enumerate(self.peers)
            for name in EXCHANGES
        }
        self.controllers = [peer.controller() for peer in self.peers]
        self.txns: list[bytes | None] = [None, None]
        self.begun = [0, 0]
        self.sent: dict[str, int] = {}
        self.settled: set[str] = set()
        self.outcomes: dict[str, list[Any]] = {}
        self.commits: list[tuple[list[Any], list[str]]] = []
        self.posted: list[list[str]] = [[], []]
        self.rolled_back: set[str] = set()
        self.holds: dict[str, list[Freeze]] = {owner: [] for owner in OWNERS}
        self.staged: dict[Freeze, str | None] = {}
        self.extra = 0
        self.subscribers: list[Any] = []

    # --- Publishers

    @rule(index=st.integers(0, 1), name=st.sampled_from(EXCHANGES), settled=st.booleans(), txn=st.booleans())
    def publish(self, index: int, name: str, settled: bool, txn: bool) -> None:
        # Transactions can commit in any order, so each has its own sequence.
        stream = f"{name}{index}t{self.begun[index]}" if txn else f"{name}{index}"
        number = self.sent.get(stream, 0)
        self.sent[stream] = number + 1
        body = f"{stream}:{number}"
        state = None
        if txn:
            current = self.txns[index]
            if current is None:
                current = self.txns[index] = self.controllers[index].declare()
            state = in_transaction(current)
            self.posted[index].append(body)
        (self.outcomes[body],) = self.senders[index, name].send(body, state=state, settled=settled)
        if settled:
            self.settled.add(body)

    @rule(index=st.integers(0, 1), fail=st.booleans())
    def discharge(self, index: int, fail: bool) -> None:
        txn = self.txns[index]
        if txn is None:
            return
        bodies, self.posted[index] = self.posted[index], []
        self.txns[index] = None
        self.begun[index] += 1
        outcomes = self.controllers[index].command(Discharge(txn, fail))
        if fail:
            self.rolled_back.update(bodies)
            assert outcomes == [ACCEPTED]
        else:
            self.commits.append((outcomes, bodies))

    # --- Holders

    @rule(
        owner=st.sampled_from(OWNERS),
        names=st.sampled_from([("x",), ("y",), ("x", "y")]),
        timeout=st.sampled_from([None, 0, 3]),
        limit=st.sampled_from([5, 50]),
    )
    def freeze(self, owner: str, names: tuple[str, ...], timeout: float | None, limit: float) -> None:
        own = self.holds[owner]
        if own and not own[-1].granted.done():
            return  # still waiting for the previous freeze
        # Expired freezes do not count as enclosing ones.
        outer = next((freeze for freeze in own if freeze.is_held), None)
        if outer is not None and not set(names) <= set(outer.names):
            return  # inner freezes that add exchanges have their own test
        freeze = self.world.freeze(*names, owner=owner, timeout=timeout, max_hold=limit)
        own.append(freeze)
        self.staged[freeze] = None

    @rule(owner=st.sampled_from(OWNERS))
    def swap(self, owner: str) -> None:
        own = self.holds[owner]
        if not own or not own[-1].is_held:
            return
        freeze = own[-1]
        for name in freeze.names:
            changes = freeze.hold_of(name).changes
            at = {bound.binding.queue for bound in changes.table}
            now = "old" if set(SETS["old"]) <= at else "new"
            other = "new" if now == "old" else "old"
            for queue in SETS[now]:
                self.world.stage(freeze, queue, "", exchange=name, remove=True)
            for queue in SETS[other]:
                self.world.stage(freeze, queue, "", exchange=name)

    @rule(owner=st.sampled_from(OWNERS), commit=st.booleans())
    def end(self, owner: str, commit: bool) -> None:
        own = self.holds[owner]
        if not own:
            return
        freeze = own.pop()
        if freeze.is_held:
            self.world.thaw(freeze, commit=commit)
        else:
            self.world.freezes.cancel(freeze)
            self.world.run()

    @rule(owner=st.sampled_from(OWNERS))
    def disconnect(self, owner: str) -> None:
        self.holds[owner] = []
        self.world.freezes.release_owner(owner)
        self.world.run()

    @rule(seconds=st.sampled_from([1, 4, 60]))
    def wait(self, seconds: float) -> None:
        self.world.advance_broker_clock(seconds)

    # --- Other clients

    @rule(name=st.sampled_from(EXCHANGES), timeout=st.sampled_from([None, 2]))
    def rebind(self, name: str, timeout: float | None) -> None:
        def swap() -> None:
            bound = {queue for queue, _ in self.world.bound(name)}
            now, other = ("old", "new") if set(SETS["old"]) <= bound else ("new", "old")
            add, remove = [(queue, "") for queue in SETS[other]], [(queue, "") for queue in SETS[now]]
            self.world.broker.exchange(name).rebind(add=add, remove=remove)

        self.world.write(swap, exchange=name, timeout=timeout)
        self.world.run()

    @rule(name=st.sampled_from(EXCHANGES))
    def bind_and_delete_queue(self, name: str) -> None:
        self.extra += 1
        queue = f"extra{self.extra}"
        self.world.queues(queue)
        self.world.submit_bind(queue, "", exchange=name)
        self.world.run()
        self.world.broker.delete_queue(queue)
        self.world.run()

    @rule(name=st.sampled_from(EXCHANGES), stays=st.booleans())
    def subscribe(self, name: str, stays: bool) -> None:
        receiver = subscriber(self.world.connect(), topic=name, credit=0)
        if stays:
            self.subscribers.append(receiver)
        else:
            receiver.detach()
            assert receiver.detached

    @precondition(lambda self: self.subscribers)
    @rule()
    def unsubscribe(self) -> None:
        receiver = self.subscribers.pop()
        receiver.detach()
        assert receiver.detached

    # --- Invariants

    @invariant()
    def paired_queues_match(self) -> None:
        for queues in SETS.values():
            first, second = (self.world.bodies(queue) for queue in queues)
            assert first == second

    @invariant()
    def no_duplicates(self) -> None:
        bodies = self.arrived()
        assert len(bodies) == len(set(bodies))

    @invariant()
    def streams_are_ordered(self) -> None:
        for queues in SETS.values():
            bodies = self.world.bodies(queues[0])
            for stream in self.sent:
                own = [int(body.partition(":")[2]) for body in bodies if body.startswith(f"{stream}:")]
                assert own == sorted(own)

    @invariant()
    def unfrozen_gate_has_no_waiters(self) -> None:
        for name in EXCHANGES:
            gate = self.world.gate(name)
            held = any(freeze.is_held and name in freeze.names for own in self.holds.values() for freeze in own)
            waits = any(not freeze.granted.done() for own in self.holds.values() for freeze in own)
            if not (held or waits):
                assert not gate.closed and gate.waiting == 0

    def arrived(self) -> list[str]:
        return [body for queues in SETS.values() for body in self.world.bodies(queues[0])]

    def teardown(self) -> None:
        for owner in OWNERS:
            self.world.freezes.release_owner(owner)
        self.world.run()
        assert self.world.all_open()
        for index in range(2):
            if self.txns[index] is not None:
                self.discharge(index, False)
        for outcomes, _ in self.commits:
            assert outcomes == [ACCEPTED]
        everything = {f"{stream}:{number}" for stream, count in self.sent.items() for number in range(count)}
        assert set(self.arrived()) == everything - self.rolled_back
        for body in everything:
            if body not in self.settled:
                assert self.outcomes[body], body
        self.paired_queues_match()
        self.no_duplicates()
        self.streams_are_ordered()


TestFreezeMachine = FreezeMachine.TestCase
TestFreezeMachine.settings = settings(max_examples=examples(60), stateful_step_count=40, deadline=None)


def test_expired_freeze_does_not_enclose_next_one() -> None:
    """After (x, y) expires, taking y and then x deadlocks with another owner that requests (x, y)."""
    world = FreezeWorld()
    for name in EXCHANGES:
        world.exchange(name, "fanout")
    lapsed = world.held("x", "y", owner="one", max_hold=4)
    world.advance_broker_clock(4)
    assert not lapsed.is_held
    world.held("y", owner="one", max_hold=5)
    other = world.freeze("x", "y", owner="two", max_hold=5)
    assert not other.granted.done()
    with pytest.raises(FreezeReentryError, match="would deadlock"):
        world.freeze("x", owner="one", max_hold=5)
    world.freezes.release_owner("one")
    world.run()
    assert other.is_held
