"""Settlement and discharge (Part 4, 4.4.4) as a table with one test per cell.

Each row is a state that a delivery can be in at the discharge. The columns are: before the discharge, and after a
commit, a rollback, a refused commit or the loss of the control link.
"""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import ROLLBACK, RecordingHarness, TxnClient
from tests.support.transactions.partial import PartlySent

ROLLBACK_CAUSES = ("rollback", "refused", "control link lost")


def discharge(client: Any, method: str) -> None:
    """Commit the transaction, or roll it back in one of three ways."""
    if method == "commit":
        assert client.control.commit(client.txn) is None
    elif method == "rollback":
        assert client.control.roll_back(client.txn) is None
    elif method == "refused":
        client.harness.broker.declare_queue("blocked", max_messages=1)
        client.harness.connect().sender("blocked").send("x")
        client.peer.sender("blocked").send("y", state=in_transaction(client.txn), settled=True)
        assert client.control.commit(client.txn) == ROLLBACK
    else:
        client.control.detach()


class Row:
    """A delivery in one state, with a check for each column."""

    def __init__(self, harness: RecordingHarness) -> None:
        self.harness = harness
        self.client = TxnClient(harness)
        self.set_up()

    def set_up(self) -> None:
        raise NotImplementedError

    def check_before(self) -> None:
        raise NotImplementedError

    def check_commit(self) -> None:
        raise NotImplementedError

    def check_rolled_back(self) -> None:
        raise NotImplementedError


# --- Posted


class PostedSettled(Row):
    settled, second = True, False

    def set_up(self) -> None:
        self.sender = self.client.peer.sender(rcv_settle_mode=int(self.second))
        self.harness.frames(self.client.peer)
        (self.answers,) = self.sender.send("m1", state=in_transaction(self.client.txn), settled=self.settled)
        self.provisional = in_transaction(self.client.txn, ACCEPTED)

    def check_before(self) -> None:
        assert self.harness.frames(self.client.peer, "disposition") == []
        assert self.harness.queue().depth == 0

    def check_commit(self) -> None:
        assert self.harness.bodies() == ["m1"] and self.answers == []

    def check_rolled_back(self) -> None:
        assert self.harness.queue().depth == 0 and self.answers == []


class PostedUnsettledResourceSettles(PostedSettled):
    settled = False

    def check_before(self) -> None:
        (frame,) = self.harness.frames(self.client.peer, "disposition")
        assert frame.settled and self.answers == [self.provisional] and self.harness.queue().depth == 0
        assert self.client.peer.session.outgoing == {}

    def check_commit(self) -> None:
        assert self.harness.bodies() == ["m1"] and self.answers == [self.provisional]

    def check_rolled_back(self) -> None:
        assert self.harness.queue().depth == 0 and self.answers == [self.provisional], "a provisional outcome only"


class PostedUnsettledResourceDoesNotSettle(PostedSettled):
    settled, second = False, True

    def check_before(self) -> None:
        (frame,) = self.harness.frames(self.client.peer, "disposition")
        assert frame.settled is False and self.answers == [self.provisional] and self.harness.queue().depth == 0

    def check_commit(self) -> None:
        assert self.harness.bodies() == ["m1"]
        assert self.answers == [self.provisional, ACCEPTED], "the final outcome must follow the provisional one"
        self._settle()

    def check_rolled_back(self) -> None:
        assert self.answers == [self.provisional], "no outcome attached"
        self._settle()
        assert self.harness.queue().depth == 0

    def _settle(self) -> None:
        (delivery,) = self.client.peer.session.outgoing.values()
        self.client.peer.session.disposition(delivery, delivery.remote_state, True)
        self.harness.run()
        assert all(not session.incoming for session in self.client.peer.connection._sessions)


class PostedSettledAndRefused(Row):
    def set_up(self) -> None:
        self.harness.broker.declare_queue("full", max_messages=1)
        self.harness.connect().sender("full").send("m0")
        sender = self.client.peer.sender("full")
        (self.answers,) = sender.send("m1", state=in_transaction(self.client.txn), settled=True)
        self.client.peer.sender().send("other", state=in_transaction(self.client.txn))

    def check_before(self) -> None:
        assert self.harness.broker.transactions()[0].rollback_only and self.answers == []

    def check_rolled_back(self) -> None:
        assert self.harness.bodies("full") == ["m0"] and self.harness.queue().depth == 0


# --- Retired


class RetiredSettled(Row):
    settled = True

    def set_up(self) -> None:
        self.harness.connect().sender().send("m1")
        self.receiver, self.held = self.client.taken(default_outcome=MODIFIED_FAILED)
        self.receiver.dispose(self.held, in_transaction(self.client.txn, ACCEPTED), self.settled)

    def check_before(self) -> None:
        assert self.harness.depth() == (0, 1) and self.held[0].context == [], "held, invisible"

    def check_commit(self) -> None:
        assert self.harness.queue().depth == 0

    def check_rolled_back(self) -> None:
        assert self.client.remaining() == ["m1+1"], "the default outcome"


class RetiredUnsettledLinkGone(RetiredSettled):
    """Stands in for a resource that settles early, which this broker never does."""

    settled = False

    def set_up(self) -> None:
        super().set_up()
        self.receiver.detach()
        self.harness.advance(0)
        self.harness.advance(2)


class RetiredUnsettled(RetiredSettled):
    settled = False

    def check_commit(self) -> None:
        super().check_commit()
        assert self.held[0].remote_settled and self.held[0].context == [ACCEPTED]

    def check_rolled_back(self) -> None:
        assert self.harness.depth() == (0, 1) and not self.held[0].remote_settled, "acquired, unsettled"
        self.receiver.dispose(self.held, RELEASED)
        assert self.client.remaining() == ["m1"]


# --- Acquired


class AcquiredSettled(Row):
    options: dict[str, Any] = {"snd_settle_mode": 1}

    def set_up(self) -> None:
        self.harness.connect().sender().send("m1")
        self.receiver, self.held = self.client.acquired(**self.options)

    def check_before(self) -> None:
        assert self.harness.depth() == (0, 1)
        assert self.held[0].remote_state == in_transaction(self.client.txn)

    def check_commit(self) -> None:
        assert self.harness.queue().depth == 0

    def check_rolled_back(self) -> None:
        assert self.client.remaining() == ["m1"], "the delivery count must not change"


class AcquiredNoOutcome(AcquiredSettled):
    options = {}

    def check_commit(self) -> None:
        assert self.harness.depth() == (0, 1) and not self.held[0].remote_settled, "acquired and live"
        self.receiver.accept(self.held)
        assert self.harness.queue().depth == 0

    def check_rolled_back(self) -> None:
        assert self.held[0].remote_settled, "released"
        super().check_rolled_back()


class AcquiredWithOutcome(AcquiredSettled):
    options = {"default_outcome": MODIFIED_FAILED}

    def set_up(self) -> None:
        super().set_up()
        self.receiver.dispose(self.held, in_transaction(self.client.txn, ACCEPTED), False)

    def check_commit(self) -> None:
        assert self.harness.queue().depth == 0 and self.held[0].context == [ACCEPTED]

    def check_rolled_back(self) -> None:
        assert self.held[0].remote_settled
        assert self.client.remaining() == ["m1+1"], "the delivery had an outcome, so it counts as an attempt"


class SentOutsideAndNotDisposedOf(Row):
    def set_up(self) -> None:
        self.harness.connect().sender().send("m1")
        self.receiver, self.held = self.client.taken()

    def check_before(self) -> None:
        assert self.harness.depth() == (0, 1) and not self.held[0].remote_settled

    def check_commit(self) -> None:
        self.check_before()
        self.receiver.accept(self.held)
        assert self.harness.queue().depth == 0

    def check_rolled_back(self) -> None:
        self.check_before()
        self.receiver.dispose(self.held, RELEASED)
        assert self.client.remaining() == ["m1"]


ROWS: dict[str, type[Row]] = {
    "posted, controller settled": PostedSettled,
    "posted, controller settled, refused": PostedSettledAndRefused,
    "posted, resource settles": PostedUnsettledResourceSettles,
    "posted, resource does not settle": PostedUnsettledResourceDoesNotSettle,
    "retired, controller settled": RetiredSettled,
    "retired, controller not settled, resource has": RetiredUnsettledLinkGone,
    "retired, neither settled": RetiredUnsettled,
    "acquired, resource settled": AcquiredSettled,
    "acquired, outcome given": AcquiredWithOutcome,
    "acquired, no outcome": AcquiredNoOutcome,
    "sent outside, not disposed of": SentOutsideAndNotDisposedOf,
}


@pytest.mark.parametrize("row", ROWS)
def test_before_the_discharge(harness: RecordingHarness, row: str) -> None:
    ROWS[row](harness).check_before()


@pytest.mark.parametrize("row", [name for name in ROWS if "refused" not in name])
def test_commit(harness: RecordingHarness, row: str) -> None:
    case = ROWS[row](harness)
    discharge(case.client, "commit")
    case.check_commit()


def test_commit_fails_after_a_refused_send(harness: RecordingHarness) -> None:
    case = PostedSettledAndRefused(harness)
    assert case.client.control.commit(case.client.txn) == ROLLBACK
    case.check_rolled_back()


@pytest.mark.parametrize("method", ROLLBACK_CAUSES)
@pytest.mark.parametrize("row", ROWS)
def test_rollback(harness: RecordingHarness, row: str, method: str) -> None:
    case = ROWS[row](harness)
    discharge(case.client, method)
    case.check_rolled_back()


# --- Acquired and partly sent; these need injected frames


PARTLY = pytest.mark.parametrize("options", [{}, {"snd_settle_mode": 1}], ids=["unsettled", "presettled"])


@PARTLY
def test_partly_sent_before_the_discharge(harness: RecordingHarness, options: dict[str, Any]) -> None:
    partial = PartlySent(harness, **options)
    assert harness.depth() == (0, 1) and partial.before[0].state.txn_id == partial.txn


@PARTLY
def test_partly_sent_commit(harness: RecordingHarness, options: dict[str, Any]) -> None:
    partial = PartlySent(harness, **options)
    (response,) = partial.discharge(fail=False)
    assert response.state.name == "accepted"
    assert partial.open_window()[-1].more is False, "finished"
    assert harness.depth() == ((0, 0) if options else (0, 1))


@PARTLY
def test_partly_sent_rollback(harness: RecordingHarness, options: dict[str, Any]) -> None:
    partial = PartlySent(harness, **options)
    assert partial.discharge(fail=True) == []
    assert harness.depth() == (1, 0)
    aborted, response = partial.open_window()
    assert aborted.aborted and response.state.name == "accepted", "the abort must precede the response"
