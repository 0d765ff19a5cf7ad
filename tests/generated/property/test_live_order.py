"""Random session calls keep the order, although a message may arrive between any two frames, or in Artemis's races."""

import os
import random
from collections import Counter
from types import MappingProxyType

import pytest

from jmsish import AcknowledgeMode
from jmsish.client.commit import commit, rollback
from jmsish.client.receive import receive
from tests.support.protocol.racing_peer import RacingPeer

SEEDS = int(os.environ.get("JMSISH_ORDER_SEEDS", "150"))
SIZES = ((0,), (10,), (10, 10, 80_000), (10, 60_000, 70_000, 85_000, 100_000), (10, 10, 200_000))


class Program:
    """Reads from the newest of up to two consumers. The next message must always be the oldest that is not held."""

    steps = MappingProxyType({"receive": 10, "send": 1, "commit": 3, "fail": 4, "reopen": 1, "switch": 1})
    modes = (AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT)
    prefetches = (0, 1, 2, 5, 1000)

    def __init__(self, seed):
        self.random = random.Random(seed)
        choose = self.random.choice
        self.peer = RacingPeer(**choose([{}, {"cancel_on_commit": "always"}]))
        self.session = self.peer.session(choose(self.modes))
        self.prefetch, self.rate = choose(self.prefetches), choose([0.1, 0.3, 0.6])
        self.mixes_prefetches = choose([False, True])
        sizes, groups = choose(SIZES), choose([(None,), (None,), ("a", "b"), (None, "a")])
        self.peer.choose_fields = lambda: {"size": choose(sizes), "group": choose(groups)}
        self.consumers = []
        self.add_consumer()
        self.done, self.held, self.failures, self.direct = 0, 0, Counter(), 0
        self.peer.race, self.peer.strands_early = self.race, seed % 3 > 0

    def add_consumer(self):
        prefetch = self.random.choice(self.prefetches) if self.mixes_prefetches else self.prefetch
        self.peer.log.append(f"prefetch={prefetch}")
        self.consumers.append(self.peer.open(self.session, prefetch))

    def race(self, moment):
        is_far_ahead = self.peer.sent > self.done + self.held + 8
        if is_far_ahead or self.random.random() > (self.rate / 5 if moment == "frame" else self.rate):
            return 0
        if moment == "credit":
            # The client allows for only so many direct deliveries ahead of a returned message.
            self.direct += 1
            return int(self.direct <= 2)
        return self.random.choice([1, 1, 4])

    def send(self):
        self.peer.send(self.random.randint(1, 3))

    def receive(self):
        expected = self.done + self.held + 1
        if self.peer.sent < expected:
            self.peer.send()
        delivery = self.peer.run(self.consumers[-1].draw(receive, None, wait=self.random.random() < 0.7))
        assert delivery is not None
        self.accept(delivery)

    def accept(self, delivery):
        expected = self.done + self.held + 1
        assert int(delivery.context.body) == expected
        assert delivery.context.delivery_count == 1 + self.failures[expected]
        self.held += 1
        if self.peer.sent == expected:
            self.direct = 0

    def commit(self):
        if self.session.controller is None:
            self.session.deliveries.acknowledge(None)
        else:
            self.peer.run(commit(self.session))
        self.done, self.held = self.done + self.held, 0

    def fail(self):
        self.peer.run(self.session.recover() if self.session.controller is None else rollback(self.session))
        self.failures.update(range(self.done + 1, self.done + self.held + 1))
        self.held = 0

    def reopen(self):
        if len(self.consumers) == 1:
            self.peer.run(self.consumers.pop().close())
            self.add_consumer()

    def switch(self):
        if len(self.consumers) == 2:
            self.peer.run(self.consumers.pop().close())
        else:
            self.receive()
            self.commit()
            self.add_consumer()

    def run(self):
        for step in self.random.choices(list(self.steps), list(self.steps.values()), k=40):
            self.peer.log.append(step.upper())
            getattr(self, step)()


class TurnsProgram(Program):
    """Opens, polls and closes any of up to three consumers, on a queue that is almost always empty."""

    steps = MappingProxyType(
        {"receive": 5, "send": 2, "commit": 2, "fail": 2, "open": 2, "close": 2, "turn": 3, "poll": 3, "catch_up": 3}
    )
    modes = (*Program.modes, AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK)

    def __init__(self, seed):
        super().__init__(seed)
        choose = self.random.choice
        self.most, self.lead, self.only_in_races = choose([2, 2, 3]), choose([0, 1, 3]), choose([False, True, True])
        self.acknowledges_itself = self.session.mode not in Program.modes

    def race(self, moment):
        if self.peer.sent > self.done + self.held + self.lead or (self.only_in_races and moment == "frame"):
            return 0
        return min(super().race(moment), 2)

    def send(self):
        self.peer.send()

    def accept(self, delivery):
        super().accept(delivery)
        if self.acknowledges_itself:
            self.done, self.held = self.done + 1, 0

    def poll(self):
        if (delivery := self.peer.run(self.consumers[-1].draw(receive, None, wait=False))) is not None:
            self.accept(delivery)

    def catch_up(self):
        while self.peer.sent > self.done + self.held and self.random.random() < 0.9:
            self.receive()

    def commit(self):
        if not self.acknowledges_itself:
            super().commit()

    def fail(self):
        if not self.acknowledges_itself:
            super().fail()

    def open(self):
        if len(self.consumers) < self.most:
            self.add_consumer()

    def close(self):
        self.peer.run(self.consumers.pop(self.random.randrange(len(self.consumers))).close())
        if not self.consumers:
            self.open()

    def turn(self):
        self.consumers.insert(0, self.consumers.pop())


@pytest.mark.parametrize("first", range(0, SEEDS, 50))
@pytest.mark.parametrize("kind", [Program, TurnsProgram])
def test_messages_are_received_in_order_and_only_failures_are_counted(kind, first):
    for seed in range(first, first + 50):
        program = kind(seed)
        try:
            program.run()
        except AssertionError:
            print(f"{seed=} {program.prefetch=}", *program.peer.log, sep=", ")
            raise
