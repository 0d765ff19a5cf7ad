"""Stateful test: no message is lost or delivered to two receivers, whatever happens between batches.

Stepping the broker is a rule of its own, so other rules leave their work unfinished. The model records an outcome
when it is sent; the broker may apply it at any later step.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, DeliveryState, Rejected
from tests.support.broker.world import Peer, Receiver, World, body_of
from tests.support.effort import examples

OUTCOMES: list[DeliveryState] = [ACCEPTED, RELEASED, MODIFIED_FAILED, Rejected()]
QUEUES = ("q", "r")


@dataclass
class ModelLink:
    """A receiver, its queue and its unsettled deliveries."""

    peer: Peer
    receiver: Receiver
    queue: str
    held: list[tuple[Any, str]] = field(default_factory=list)


class BatchingMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.world = World({"queues": {name: {"dead_letter": f"dead-{name}"} for name in QUEUES}}, batch_size=2)
        self.sender = {name: self.world.connect().sender(name) for name in QUEUES}
        self.sent: dict[str, list[str]] = {name: [] for name in QUEUES}
        self.maybe_gone: set[str] = set()
        """Accepted by a receiver, but possibly not yet removed."""
        self.maybe_dead: set[str] = set()
        self.holder: dict[str, ModelLink] = {}
        """The receiver that holds each message, as the clients see it."""
        self.links: list[ModelLink] = []
        for number in range(3):
            self.attach(number, number)

    picks = st.integers(0, 1000)

    # --- Rules

    @rule(which=st.integers(0, 1), number=st.integers(1, 6), priority=st.sampled_from((4, 4, 9)))
    def send(self, which: int, number: int, priority: int) -> None:
        name = QUEUES[which]
        for _ in range(number):
            body = f"{name}{len(self.sent[name])}"
            self.sent[name].append(body)
            self.sender[name].send(body, run=False, priority=priority, settled=True)
        self.sender[name].peer.flush()

    @rule(pick=picks, which=picks)
    def attach(self, pick: int, which: int) -> None:
        if len(self.links) >= 5:
            return
        if self.links and pick % 2:
            peer = self.links[pick % len(self.links)].peer
            session = peer.engine.begin()
        else:
            peer = Peer(self.world, f"client-{pick}-{len(self.world.peers)}")
            self.world.peers.append(peer)
            session = peer.session
        name = QUEUES[which % 2]
        receiver = Receiver(peer, session, name, {"default_outcome": (RELEASED, MODIFIED_FAILED)[which % 2]})
        peer.flush()
        self.links.append(ModelLink(peer, receiver, name))

    @rule(pick=picks, credit=st.integers(1, 8))
    def flow(self, pick: int, credit: int) -> None:
        if self.links:
            link = self.links[pick % len(self.links)]
            link.receiver.flow(credit, run=False)
            link.peer.flush()

    @rule(pick=picks, number=st.integers(1, 9), outcome=st.sampled_from(OUTCOMES), whole=st.booleans())
    def dispose(self, pick: int, number: int, outcome: DeliveryState, whole: bool) -> None:
        links = [link for link in self.links if link.held]
        if not links:
            return
        link = links[pick % len(links)]
        chosen = link.held if whole else link.held[:number]
        link.held = link.held[len(chosen) :]
        for delivery, body in chosen:
            link.receiver.session.disposition(delivery, outcome, True)
            if outcome == ACCEPTED:
                self.maybe_gone.add(body)
            elif isinstance(outcome, Rejected):
                self.maybe_dead.add(body)
            del self.holder[body]
        link.peer.flush()

    @rule(pick=picks, how=st.sampled_from(("link", "session", "cut", "close", "forced")))
    def end(self, pick: int, how: str) -> None:
        if not self.links:
            return
        link = self.links[pick % len(self.links)]
        same = [each for each in self.links if each.peer is link.peer]
        if how in ("link", "session"):
            session = link.receiver.session
            (link.receiver.link.detach if how == "link" else session.end)()
            same = [link] if how == "link" else [each for each in same if each.receiver.session is session]
            link.peer.flush()
        elif how == "forced":
            link.peer.connection.close(None)
        else:
            link.peer.engine.close()
            link.peer.flush() if how == "close" else link.peer.connection.receive_eof()
        if how in ("cut", "forced"):
            link.peer.cut_off = True
        for each in same:
            self.links.remove(each)
            for _, body in each.held:
                del self.holder[body]
            each.held = []

    @rule(number=st.integers(1, 3))
    def step(self, number: int) -> None:
        for _ in range(number):
            self.world.broker.step()
            self._collect_deliveries()

    @rule(seconds=st.sampled_from((0.0, 0.5, 2.0)))
    def pass_time(self, seconds: float) -> None:
        """Advance the grace period after which closed links requeue their deliveries."""
        self.world.monotonic += seconds
        for peer in self.world.peers:
            peer.connection.tick(self.world.monotonic)

    @rule()
    def run_to_the_end(self) -> None:
        self._settle()
        alive = {body for name in QUEUES for body in self.world.bodies(name, acquired=True)}
        assert not alive & self.maybe_gone and not alive & self.maybe_dead
        assert alive == {body for name in QUEUES for body in self.sent[name]} - self.maybe_gone - self.maybe_dead
        held = [body for link in self.links for _, body in link.held]
        assert sum(self.world.depth(name)[1] for name in QUEUES) == len(held) and len(set(held)) == len(held)

    # --- Invariants

    def _collect_deliveries(self) -> None:
        for peer in self.world.peers:
            peer.poll()
        for link in self.links:
            for delivery in link.receiver.take():
                body = body_of(delivery.payload)
                assert body not in self.holder, f"{body} came to a second receiver"
                assert body not in self.maybe_gone | self.maybe_dead
                self.holder[body] = link
                link.held.append((delivery, body))

    def _settle(self) -> None:
        moved = True
        while moved or self.world.broker.unfinished:
            moved = sum(peer.flush() for peer in self.world.peers) > 0
            self.world.broker.step()
            self._collect_deliveries()
        for seconds in (0.0, 2.0):
            self.pass_time(seconds)
        while self.world.broker.unfinished:
            self.world.broker.step()
            self._collect_deliveries()
        self.world.run()
        self._collect_deliveries()

    @invariant()
    def each_message_is_in_one_place(self) -> None:
        names = {view.name for view in self.world.broker.queues()}
        for name in QUEUES:
            view = self.world.queue(name)
            queued = self.world.bodies(name, acquired=True)
            dead = self.world.bodies(f"dead-{name}") if f"dead-{name}" in names else []
            # A rejected message stays in its queue until it is dead-lettered.
            assert view.depth == view.available + view.acquired == len(queued)
            assert len(queued) + len(dead) == len({*queued, *dead})
            missing = set(self.sent[name][: view.enqueued]) - set(queued) - set(dead)
            assert missing <= self.maybe_gone and set(dead) <= self.maybe_dead

    def teardown(self) -> None:
        self.run_to_the_end()
        self.world.broker.close()
        assert all(self.world.depth(name)[1] == 0 for name in QUEUES)


BatchingMachine.TestCase.settings = settings(
    max_examples=examples(60), stateful_step_count=50, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
TestBatchingMachine = BatchingMachine.TestCase
