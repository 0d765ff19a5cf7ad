"""Random work on a connection that breaks at random frames. The queues must agree with the reported results."""

from __future__ import annotations

import logging
from collections import Counter
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from jmsish.client.commit import commit, rollback
from jmsish.client.errors import error_for_outcome
from jmsish.client.operations import StepFuture
from jmsish.client.receive import receive
from jmsish.errors import ConnectionLostError, TransactionInDoubtError, TransactionRolledBackError
from jmsish.modes import AcknowledgeMode
from tests.support.client.cutting import TO_BROKER, TO_CLIENT, CuttingRig, bodies, remaining_messages
from tests.support.client.rig import decode, encode
from tests.support.effort import examples

SENT, UNKNOWN = "sent", "unknown"


class Reconnecting(RuleBasedStateMachine):
    """One session sends to queue q. A transacted session receives from q and sends to p."""

    @initialize()
    def begin(self) -> None:
        logging.disable(logging.CRITICAL)
        self.rig = CuttingRig()
        self.producer = self.rig.producer(self.rig.session())
        self.session = self.rig.session(AcknowledgeMode.TRANSACTED)
        self.consumer = self.rig.consumer(self.session)
        self.transacted_producer = self.rig.producer(self.session, "p")
        self.sent: dict[str, str] = {}
        self.taken: list[str] = []
        self.produced: list[str] = []
        self.committed: tuple[list[str], list[str]] = ([], [])
        self.in_doubt: list[tuple[list[str], list[str]]] = []

    @rule()
    def send(self) -> None:
        text = f"m{len(self.sent)}"
        future: Any = StepFuture()
        if not self.producer.post(encode(text), future):
            self.rig.run(self.producer.send(encode(text), future))
        result = self.rig.wait(future)
        if isinstance(result, BaseException):
            assert isinstance(result, ConnectionLostError) and result.outcome_unknown
            self.sent[text] = UNKNOWN
        else:
            assert error_for_outcome(result) is None
            self.sent[text] = SENT

    @rule()
    def take(self) -> None:
        delivery = self.rig.run(receive(self.consumer, None, wait=False))
        if delivery is not None:
            self.taken.append(decode(delivery).partition("*")[0])

    @rule()
    def send_in_transaction(self) -> None:
        text = f"p{len(self.committed[1]) + len(self.produced) + 100 * len(self.in_doubt)}-{self.rig.moved[TO_BROKER]}"
        if not self.transacted_producer.post(encode(text), None):
            self.rig.run(self.transacted_producer.send(encode(text), None))
        self.produced.append(text)

    @rule()
    def commit(self) -> None:
        result = self.rig.outcome(commit(self.session))
        if result is None:
            self.committed[0].extend(self.taken)
            self.committed[1].extend(self.produced)
        elif isinstance(result, TransactionInDoubtError):
            assert (result.sent, result.received) == (len(self.produced), len(self.taken))
            self.in_doubt.append((self.taken, self.produced))
        else:
            assert isinstance(result, TransactionRolledBackError), result
        self.taken, self.produced = [], []

    @rule()
    def roll_back(self) -> None:
        assert self.rig.outcome(rollback(self.session)) is None
        self.taken, self.produced = [], []

    @rule()
    def cut(self) -> None:
        self.rig.core.now += 5
        self.rig.cut()
        self.rig.pump()

    @rule(direction=st.sampled_from((TO_BROKER, TO_CLIENT)), frames=st.integers(0, 12))
    def cut_soon(self, direction: str, frames: int) -> None:
        self.rig.core.now += 5
        self.rig.cut_at = (direction, self.rig.moved[direction] + frames)

    def teardown(self) -> None:
        try:
            if hasattr(self, "rig"):
                self._check()
        finally:
            logging.disable(logging.NOTSET)

    def _check(self) -> None:
        """Check that each confirmed send is queued or consumed once, and that in-doubt commits were atomic."""
        rig = self.rig
        rig.cut_at = None
        rig.pump()
        assert rig.core.failure is None and not rig.core.offline
        rig.close()
        on_q, on_p = Counter(bodies(remaining_messages(rig))), Counter(bodies(remaining_messages(rig, "p")))
        taken, produced = Counter(self.committed[0]), Counter(self.committed[1])
        for doubt_taken, doubt_produced in self.in_doubt:
            was_committed = on_p[doubt_produced[0]] == 1 if doubt_produced else on_q[doubt_taken[0]] == 0
            if was_committed and not (doubt_taken and taken[doubt_taken[0]]):
                taken.update(doubt_taken)
                produced.update(doubt_produced)
        assert on_p == produced
        for text, outcome in self.sent.items():
            count = on_q[text] + taken[text]
            assert count == 1 if outcome == SENT else count <= 1, (text, outcome, on_q, taken)
        assert not set(on_q) - set(self.sent)


Reconnecting.TestCase.settings = settings(
    max_examples=examples(60), stateful_step_count=25, deadline=None, suppress_health_check=list(HealthCheck)
)
TestReconnecting = Reconnecting.TestCase
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)
