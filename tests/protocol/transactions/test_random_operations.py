"""Random transactional work and failures over several connections must not lose or duplicate a message.

A simple model tracks the expected queue contents. At the end, the queue must hold exactly the committed, unconsumed
messages, and none may still be acquired.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED
from tests.support.broker.world import Controller, Peer, body_of, in_transaction, message
from tests.support.transactions.harness import SYMBOL_TXN_ID, RecordingHarness, state_of


@dataclass
class Held:
    """An outstanding delivery and its transaction, if any."""

    receiver: Any
    delivery: Any
    txn: Txn | None = None
    settled: bool = False
    outcome: Any = None
    acquired: bool = False


@dataclass(eq=False)
class Txn:
    """The model of an open transaction."""

    control: Controller
    id: bytes
    posts: list[str] = field(default_factory=list)
    work: list[Held] = field(default_factory=list)


class Simulation:
    """Performs random operations and tracks their expected result."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.harness = RecordingHarness()
        self.expected = {f"m{n}" for n in range(20)}
        self.harness.connect().sender().send(*[f"m{n}" for n in range(20)])
        self.txns: list[Txn] = []
        self.held: list[Held] = []
        self.number = 0
        self.peers = [self.harness.connect() for _ in range(3)]
        self.sessions = {peer: [peer.begin(), peer.begin()] for peer in self.peers}

    def step(self) -> None:
        weights = {
            self.declare: 3, self.post: 5, self.post_partial: 1, self.take: 6, self.acquire: 3, self.retire: 6,
            self.accept: 2, self.discharge: 4, self.lose_link: 1, self.lose_control: 1, self.lose_session: 1,
            self.lose_peer: 1,
        }  # fmt: skip
        (act,) = self.rng.choices(list(weights), list(weights.values()))
        act()

    def _peer(self) -> tuple[Peer, Any]:
        peer = self.rng.choice(self.peers)
        return peer, self.rng.choice(self.sessions[peer])

    def _txn(self) -> Txn:
        if not self.txns:
            self.declare()
        return self.rng.choice(self.txns)

    def declare(self) -> None:
        peer, session = self._peer()
        control = peer.controller(session=session)
        self.txns.append(Txn(control, control.declare()))

    def post(self) -> None:
        txn = self._txn()
        sender = txn.control.peer.sender(session=self.rng.choice(self.sessions[txn.control.peer]))
        self.number += 1
        sender.send(f"p{self.number}", state=in_transaction(txn.id), settled=self.rng.random() < 0.5)
        txn.posts.append(f"p{self.number}")

    def post_partial(self) -> None:
        """Start a delivery, then abort it or detach its link."""
        txn = self._txn()
        sender = txn.control.peer.sender(session=self.rng.choice(self.sessions[txn.control.peer]))
        number = self.harness.transfer(sender, message("half")[:4], more=True, state=state_of(txn.id, None))
        if self.rng.random() < 0.5:
            self.harness.transfer(sender, b"", number=number, aborted=True)
        else:
            sender.detach()

    def take(self) -> None:
        peer, session = self._peer()
        receiver = peer.receiver(session=session, default_outcome=self.rng.choice([None, MODIFIED_FAILED, RELEASED]))
        receiver.flow(self.rng.randint(1, 4), drain=True)
        self.held += [Held(receiver, delivery) for delivery in receiver.take()]

    def acquire(self) -> None:
        txn = self._txn()
        peer = txn.control.peer
        presettled = self.rng.random() < 0.5
        receiver = peer.receiver(session=self.rng.choice(self.sessions[peer]), snd_settle_mode=int(presettled))
        receiver.flow(self.rng.randint(1, 3), drain=True, properties={SYMBOL_TXN_ID: txn.id})
        for delivery in receiver.take():
            held = Held(receiver, delivery, txn, presettled, ACCEPTED if presettled else None, acquired=True)
            txn.work.append(held)
            self.held.append(held)

    def retire(self) -> None:
        """Enlist deliveries, or change the outcome of enlisted ones that are still unsettled."""
        txn = self._txn()
        eligible = [
            h for h in self.held if h.receiver.peer is txn.control.peer and not h.settled and h.txn in (None, txn)
        ]
        for held in self.rng.sample(eligible, min(len(eligible), 3)):
            held.outcome = self.rng.choice([ACCEPTED, ACCEPTED, RELEASED])
            held.settled = self.rng.random() < 0.5
            held.receiver.dispose([held.delivery], in_transaction(txn.id, held.outcome), held.settled)
            if held.txn is None:
                held.txn = txn
                txn.work.append(held)

    def accept(self) -> None:
        free = [held for held in self.held if held.txn is None]
        if free:
            held = self.rng.choice(free)
            held.receiver.accept([held.delivery])
            self.held.remove(held)
            self.expected.remove(body_of(held.delivery.payload))

    def discharge(self) -> None:
        txn = self._txn()
        if self.rng.random() < 0.6:
            assert txn.control.commit(txn.id) is None
            self.expected |= set(txn.posts)
            for held in txn.work:
                if held.outcome is not None:
                    self.held.remove(held)
                if held.outcome is ACCEPTED:
                    self.expected.remove(body_of(held.delivery.payload))
                held.txn = None
            self.txns.remove(txn)
        else:
            assert txn.control.roll_back(txn.id) is None
            self.rolled_back(txn)

    def rolled_back(self, txn: Txn) -> None:
        self.txns.remove(txn)
        for held in txn.work:
            held.txn, held.outcome = None, None
            if held.settled or held.acquired:
                self.held.remove(held)

    def lose_link(self) -> None:
        """Detach a receiver. Its enlisted deliveries keep their outcome; the others are requeued."""
        receivers = [held.receiver for held in self.held]
        if receivers:
            receiver = self.rng.choice(receivers)
            receiver.detach()
            self.harness.advance(0)
            self.harness.advance(2)
            self._orphan(lambda held: held.receiver is receiver)

    def lose_control(self) -> None:
        if self.txns:
            txn = self.rng.choice(self.txns)
            txn.control.detach(closed=self.rng.random() < 0.5)
            self.rolled_back(txn)

    def lose_session(self) -> None:
        peer, session = self._peer()
        session.end()
        self.harness.run()
        self.sessions[peer].remove(session)
        self.sessions[peer].append(peer.begin())
        for txn in [txn for txn in self.txns if txn.control.link.session is session]:
            self.rolled_back(txn)
        self._orphan(lambda held: held.receiver.link.session is session)

    def lose_peer(self) -> None:
        peer = self.rng.choice(self.peers)
        peer.cut()
        self.peers.remove(peer)
        self.peers.append(new := self.harness.connect())
        self.sessions[new] = [new.begin(), new.begin()]
        for txn in [txn for txn in self.txns if txn.control.peer is peer]:
            self.rolled_back(txn)
        self._orphan(lambda held: held.receiver.peer is peer)

    def _orphan(self, predicate: Any) -> None:
        for held in [held for held in self.held if predicate(held)]:
            if held.txn is None:
                self.held.remove(held)
            else:
                held.settled = True
                if held.outcome is None:
                    held.txn.work.remove(held)
                    self.held.remove(held)

    def close(self) -> None:
        for peer in self.peers:
            peer.cut()
        assert self.harness.broker.transactions() == []
        assert self.harness.queue().acquired == 0
        bodies = [body.partition("+")[0] for body in self.harness.connect().receiver().drain()]
        assert sorted(bodies) == sorted(self.expected)


@pytest.mark.parametrize("seed", range(60))
def test_no_message_is_lost_or_duplicated(seed: int) -> None:
    simulation = Simulation(seed)
    for _ in range(60):
        simulation.step()
    simulation.close()
