"""After random operations and partial writes, two engines agree and no message is lost."""

from __future__ import annotations

import random
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, TransactionalState
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from tests.support.engine.markers import ON_PROTON
from tests.support.engine.pair import Pair

STATES = (ACCEPTED, RELEASED, MODIFIED_FAILED, TransactionalState(b"txn", ACCEPTED))


class Traffic:
    """Two sessions with small windows and three links in each direction, and a record of their traffic."""

    def __init__(self, rng: random.Random, window: int, frame_size: int, start: int) -> None:
        limits = {"incoming_window": window, "max_frame_size": frame_size}
        self.pair = Pair(client=limits, server=limits).open()
        self.rng = rng
        self.links: list[tuple[Link, Link]] = []
        self.ends: list[Any] = []
        for number in range(2):
            ours, theirs = self.pair.begin(next_outgoing_id=start)
            self.ends.append((ours, theirs))
            for name in ("a", "b", "c"):
                self.links.append(self.pair.link(ours, f"{name}{number}", credit=0))
                receiver, sender = self.pair.link(ours, f"{name}{number}", sender=False, credit=0)
                self.links.append((sender, receiver))
        self.pipes = [[self.pair.client, self.pair.server, b""], [self.pair.server, self.pair.client, b""]]
        self.sent: dict[Link, list[bytes]] = {sender: [] for sender, _ in self.links}
        self.received: dict[Link, list[bytes]] = {receiver: [] for _, receiver in self.links}
        self.unsettled: list[Delivery] = []
        self.disposed: list[tuple[Delivery, Any]] = []
        self.outcomes: dict[tuple[Link, int], Any] = {}

    def transfer(self, everything: bool = False) -> None:
        """Transfer a random number of bytes, or all of them."""
        while True:
            moved = False
            for pipe in self.pipes:
                source, sink, waiting = pipe
                waiting += source.take_output()
                size = len(waiting) if everything else self.rng.randrange(len(waiting) + 1)
                moved = moved or size > 0
                sink.receive(waiting[:size])
                pipe[2] = waiting[size:]
                self.record_events(sink)
            if not everything or not moved:
                return

    def record_events(self, engine: Engine) -> None:
        for event in engine.take_events():
            if event[0] == events.DELIVERED:
                _, link, delivery = event
                self.received[link].append(delivery.payload)
                if not delivery.settled:
                    self.unsettled.append(delivery)
            elif event[0] == events.DISPOSED:
                for delivery in event[2]:
                    self.disposed.append((delivery, event[3]))
            else:
                assert event[0] == events.FLOWED, event

    def step(self) -> None:
        rng = self.rng
        sender, receiver = rng.choice(self.links)
        action = rng.randrange(6)
        if action == 0:
            receiver.flow(rng.randrange(12), drain=rng.random() < 0.2, echo=rng.random() < 0.2)
        elif action in (1, 2):
            while sender.credit > 0 and rng.random() < 0.8:
                payload = b"%d:" % len(self.sent[sender]) + bytes(rng.choice([0, 3, 300, 900, 5000]))
                state = rng.choice([None, None, TransactionalState(b"post")])
                tag = rng.choice([None, None, b"tag"])
                sender.send(payload, settled=rng.random() < 0.3, state=state, tag=tag)
                self.sent[sender].append(payload)
        elif action == 3:
            sender.drained()
        elif action == 4:
            while self.unsettled and rng.random() < 0.9:
                delivery = self.unsettled.pop(0 if rng.random() < 0.7 else rng.randrange(len(self.unsettled)))
                state = rng.choice(STATES)
                self.outcomes[delivery.link, delivery.id] = state
                delivery.link.session.disposition(delivery, state)
        else:
            self.transfer()

    def finish(self) -> None:
        """Transfer and settle everything, then compare both sides."""
        for _ in range(2):
            self.transfer(everything=True)
            for sender, _ in self.links:
                sender.drained()
        self.transfer(everything=True)
        for delivery in self.unsettled:
            self.outcomes[delivery.link, delivery.id] = ACCEPTED
            delivery.link.session.disposition(delivery, ACCEPTED)
        self.transfer(everything=True)
        for engine in (self.pair.client, self.pair.server):
            assert engine.error is None, engine.error
        for sender, receiver in self.links:
            waiting = len(sender.held)
            arrived = len(self.sent[sender]) - waiting
            assert self.received[receiver] == self.sent[sender][:arrived], "in order, none lost, none twice"
            assert sender.delivery_count == receiver.delivery_count
            assert max(sender.credit + waiting, 0) == receiver.credit
        sender_of = {receiver: sender for sender, receiver in self.links}
        reported = {(delivery.link, delivery.id): state for delivery, state in self.disposed}
        assert reported == {(sender_of[link], number): state for (link, number), state in self.outcomes.items()}
        assert len(self.disposed) == len(self.outcomes), "each once"
        for ours, theirs in self.ends:
            assert not ours.outgoing and not theirs.outgoing and not ours.incoming and not theirs.incoming
            for one, other in ((ours, theirs), (theirs, ours)):
                assert one.next_outgoing_id == other.next_incoming_id
                assert 0 <= one.remote_left <= other.incoming_left, "the sender overestimates the window"


@given(
    st.randoms(use_true_random=False),
    st.integers(1, 40),
    st.sampled_from([512, 700, 5000]),
    st.sampled_from([0] if ON_PROTON else [0, 0xFFFFFFF0]),  # Proton's outgoing ids always start at 0.
    st.integers(1, 150),
)
def test_both_ends_agree(rng: random.Random, window: int, frame_size: int, start: int, steps: int) -> None:
    traffic = Traffic(rng, window, frame_size, start)
    for _ in range(steps):
        traffic.step()
    traffic.finish()
