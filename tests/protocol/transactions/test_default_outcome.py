"""Outcomes and the source's default outcome (Part 3, 3.5.3) in transactions."""

from __future__ import annotations

import pytest

from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    DeliveryState,
    Modified,
    Rejected,
)
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import RecordingHarness, TxnClient

# Each default outcome, and what it leaves of m1 on the queue ("+1" is the delivery count).
DEFAULTS = {
    "absent": (None, ["m1+1"]),
    "accepted": (ACCEPTED, []),
    "rejected": (Rejected(), ["m1+1"]),
    "released": (RELEASED, ["m1"]),
    "modified": (Modified(), ["m1"]),
    "modified-failed": (MODIFIED_FAILED, ["m1+1"]),
    "modified-failed-undeliverable": (MODIFIED_FAILED_UNDELIVERABLE, ["m1+1"]),
}

EACH_DEFAULT = pytest.mark.parametrize(
    ("name", "default"), [(name, default) for name, (default, _) in DEFAULTS.items()], ids=list(DEFAULTS)
)
EACH_ENDING = pytest.mark.parametrize("way", ["rollback", "control link", "session", "connection", "timeout"])


def expected(name: str) -> list[str]:
    """Return the expected queue contents. Without a default outcome, the delivery counts as failed."""
    return [*DEFAULTS[name][1], "m2"]


def end(client: TxnClient, method: str) -> None:
    if method == "rollback":
        assert client.control.roll_back(client.txn) is None
    elif method == "control link":
        client.control.detach()
    elif method == "session":
        client.peer.session.end()
        client.harness.run()
    elif method == "connection":
        client.peer.cut()
    else:
        client.harness.advance(11)


@EACH_ENDING
@EACH_DEFAULT
def test_default_applies_to_uncommitted_settled_retirement(way: str, name: str, default: DeliveryState | None) -> None:
    client = TxnClient(RecordingHarness({"policy": {"transaction_timeout": 10}}), "m1", "m2")
    receiver, held = client.taken(default_outcome=default)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    end(client, way)
    assert client.remaining() == expected(name)


@EACH_DEFAULT
def test_commit_without_outcome_applies_the_default(
    harness: RecordingHarness, name: str, default: DeliveryState | None
) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken(default_outcome=default)
    receiver.dispose(held, in_transaction(client.txn, None))
    assert client.control.commit(client.txn) is None
    assert client.remaining() == (["m1", "m2"] if name == "absent" else expected(name))


@EACH_DEFAULT
def test_presettled_acquisition_commits_the_default(
    harness: RecordingHarness, name: str, default: DeliveryState | None
) -> None:
    client = TxnClient(harness, "m1", "m2")
    client.acquired(default_outcome=default, snd_settle_mode=1)
    assert client.control.commit(client.txn) is None
    assert client.remaining() == (["m2"] if name == "absent" else expected(name))


@EACH_DEFAULT
def test_presettled_acquisition_rollback_ignores_the_default(
    harness: RecordingHarness, name: str, default: DeliveryState | None
) -> None:
    client = TxnClient(harness, "m1", "m2")
    client.acquired(default_outcome=default, snd_settle_mode=1)
    assert client.control.roll_back(client.txn) is None
    assert client.remaining() == ["m1", "m2"]


@EACH_DEFAULT
def test_accepted_acquisition_rollback_ignores_the_default(
    harness: RecordingHarness, name: str, default: DeliveryState | None
) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.acquired(default_outcome=default)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    assert client.control.roll_back(client.txn) is None
    assert [body.partition("+")[0] for body in client.remaining()] == ["m1", "m2"]


@EACH_DEFAULT
def test_default_does_not_apply_to_unsettled_retirement(
    harness: RecordingHarness, name: str, default: DeliveryState | None
) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken(default_outcome=default)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    assert client.control.roll_back(client.txn) is None
    assert harness.depth() == (1, 1)
    receiver.dispose(held, RELEASED)
    assert client.remaining() == ["m1", "m2"]


def test_undeliverable_here_default_skips_only_that_link(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken(default_outcome=MODIFIED_FAILED_UNDELIVERABLE)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    assert client.control.roll_back(client.txn) is None
    assert receiver.receive(5) == [] and client.remaining() == ["m1+1"]


def test_rollbacks_count_towards_the_delivery_limit(harness: RecordingHarness) -> None:
    harness.broker.declare_queue("q", max_delivery_attempts=3)
    client = TxnClient(harness, "m1")
    receiver = client.peer.receiver(default_outcome=MODIFIED_FAILED)
    for attempt in range(3):
        receiver.flow(1)
        receiver.dispose(receiver.take(), in_transaction(client.txn, ACCEPTED))
        assert client.control.roll_back(client.txn) is None
        client.txn = client.control.declare()
        assert harness.queue().depth == (1 if attempt < 2 else 0)
    assert harness.bodies("DLQ") == ["m1"]


def test_browser_dispositions_have_no_effect(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    browser = client.peer.receiver(credit=1, distribution_mode="copy", default_outcome=ACCEPTED)
    browser.dispose(browser.take(), in_transaction(client.txn, ACCEPTED))
    assert client.control.commit(client.txn) is None
    assert client.remaining() == ["m1"]


OUTCOMES: dict[str, tuple[DeliveryState, list[str]]] = {
    "accepted": (ACCEPTED, []),
    "rejected": (Rejected(), []),
    "released": (RELEASED, ["m1"]),
    "modified": (Modified(), ["m1"]),
    "modified-failed": (MODIFIED_FAILED, ["m1+1"]),
    "modified-failed-undeliverable": (MODIFIED_FAILED_UNDELIVERABLE, ["m1+1"]),
}


@pytest.mark.parametrize("name", OUTCOMES)
@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_outcome_is_applied_only_on_commit(harness: RecordingHarness, name: str, settled: bool) -> None:
    outcome, remaining = OUTCOMES[name]
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, outcome), settled)
    assert harness.depth() == (0, 1) and client.remaining() == []
    assert client.control.commit(client.txn) is None
    assert client.remaining() == remaining
    assert harness.depth() == (0, 0) or remaining
    assert ("DLQ" in [view.name for view in harness.broker.queues()]) is (name == "rejected")


@pytest.mark.parametrize("name", OUTCOMES)
def test_outcome_is_discarded_on_rollback(harness: RecordingHarness, name: str) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, OUTCOMES[name][0]), False)
    assert client.control.roll_back(client.txn) is None
    assert harness.depth() == (0, 1)
    receiver.dispose(held, RELEASED)
    assert client.remaining() == ["m1"]
