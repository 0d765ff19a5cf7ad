"""Events that end a transaction (Part 4, 4.1), and how the broker logs them."""

from __future__ import annotations

import logging

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED
from jmsish.codec.transactions import Declare
from tests.support.broker.world import in_transaction
from tests.support.protocol.frames import composite
from tests.support.transactions.harness import UNKNOWN_ID, RecordingHarness, TxnClient, condition_of

ENDINGS = ["close", "detach", "detach with an error", "session end", "connection close", "socket loss", "broker stop"]


def end_control_link(harness: RecordingHarness, client: TxnClient, method: str) -> None:
    link = client.control.link
    if method == "session end":
        link.session.end()
    elif method == "connection close":
        client.peer.engine.close()
    elif method == "socket loss":
        client.peer.cut()
    elif method == "broker stop":
        harness.broker.close()
    elif method == "detach with an error":
        error = composite("error", condition="amqp:internal-error")
        harness.send_frame(client.peer, "detach", session=link.session, handle=link.handle, closed=True, error=error)
    else:
        link.detach(closed=method == "close")
    harness.run()


class MultiSessionClient(TxnClient):
    """A transaction with one receive and one send. Each of the three links has its own session."""

    def __init__(self, harness: RecordingHarness) -> None:
        self.harness = harness
        self.peer = harness.connect()
        self.peer.sender().send("m1", "m2")
        self.control = self.peer.controller(session=self.peer.begin())
        self.txn = self.control.declare()
        self.consumer = self.peer.receiver(credit=1, session=self.peer.begin(), default_outcome=MODIFIED_FAILED)
        self.consumer.dispose(self.consumer.take(), in_transaction(self.txn, ACCEPTED))
        self.producer = self.peer.sender("results", session=self.peer.begin())
        self.producer.send("r", state=in_transaction(self.txn))


@pytest.mark.parametrize("method", ENDINGS)
def test_control_link_loss_rolls_back_immediately(harness: RecordingHarness, method: str) -> None:
    client = MultiSessionClient(harness)
    end_control_link(harness, client, method)
    assert harness.broker.transactions() == []
    assert harness.queue("results").depth == 0
    assert harness.depth() == (2, 0)
    assert harness.connect().receiver().drain() == ["m1+1", "m2"]


@pytest.mark.parametrize("method", ["close", "detach", "session end"])
def test_work_after_control_link_loss_fails(harness: RecordingHarness, method: str) -> None:
    client = MultiSessionClient(harness)
    end_control_link(harness, client, method)
    client.producer.send("late", state=in_transaction(client.txn))
    assert condition_of(client.producer) == UNKNOWN_ID
    client.consumer.flow(1)
    client.consumer.dispose(client.consumer.take(), in_transaction(client.txn, ACCEPTED))
    assert condition_of(client.consumer) == UNKNOWN_ID
    assert harness.queue("results").depth == 0 and harness.queue().depth == 2


def test_detach_rolls_back_only_that_control_link(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    kept = client.peer.controller()
    alive = kept.declare()
    doomed = [client.txn, client.control.declare(), client.control.declare()]
    sender = client.peer.sender()
    for txn in (*doomed, alive):
        sender.send("m", state=in_transaction(txn))
    client.control.detach()
    assert [view.id for view in harness.broker.transactions()] == [alive]
    assert kept.commit(alive) is None and harness.bodies() == ["m"]


@pytest.mark.parametrize("method", ["close", "detach", "session end"])
@pytest.mark.parametrize("role", ["consumer", "producer"])
def test_ending_an_ordinary_link_does_not_roll_back(harness: RecordingHarness, method: str, role: str) -> None:
    client = MultiSessionClient(harness)
    end = client.consumer if role == "consumer" else client.producer
    if method == "session end":
        end.link.session.end()
    else:
        end.link.detach(closed=method == "close")
    harness.run()
    harness.advance(0)
    harness.advance(2)
    assert [view.id for view in harness.broker.transactions()] == [client.txn]
    assert client.control.commit(client.txn) is None
    assert harness.bodies("results") == ["r"] and harness.bodies() == ["m2"]


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_disposition_after_detach_is_enlisted(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken()
    receiver.detach(closed=False)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), settled)
    assert client.control.commit(client.txn) is None
    assert client.remaining() == ["m2"]


@pytest.mark.parametrize("second", [False, True], ids=["settles-first", "settles-second"])
def test_send_before_detach_is_committed(harness: RecordingHarness, second: bool) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(rcv_settle_mode=int(second))
    sender.send("m1", state=in_transaction(client.txn))
    sender.detach()
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m1"] and not client.peer.ended and not client.peer.failed


@pytest.mark.parametrize("method", ENDINGS)
def test_implicit_rollback_is_logged(harness: RecordingHarness, method: str, caplog: pytest.LogCaptureFixture) -> None:
    client = MultiSessionClient(harness)
    with caplog.at_level(logging.INFO, logger="jmsish.broker"):
        end_control_link(harness, client, method)
    (record,) = [item for item in caplog.records if "rolled back" in item.getMessage()]
    text = record.getMessage()
    assert record.name == "jmsish.broker" and record.levelno == logging.WARNING
    assert client.txn.hex() in text and "'peer-0'" in text and "1 sent, 1 received" in text
    if method == "broker stop":
        assert "the broker is shutting down" in text
        (error,) = client.peer.closed
        assert error is not None and error.condition == "amqp:connection:forced"


@pytest.mark.parametrize("case", ["requested", "without work"])
def test_requested_or_empty_rollback_is_not_logged(
    harness: RecordingHarness, case: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = TxnClient(harness) if case == "without work" else MultiSessionClient(harness)
    with caplog.at_level(logging.INFO, logger="jmsish.broker"):
        if case == "requested":
            client.control.roll_back(client.txn)
        else:
            client.peer.cut()
    assert not caplog.records


def test_refused_commit_is_logged(harness: RecordingHarness, caplog: pytest.LogCaptureFixture) -> None:
    client = MultiSessionClient(harness)
    harness.broker.delete_queue("results")
    with caplog.at_level(logging.INFO, logger="jmsish.broker"):
        client.control.commit(client.txn)
    (record,) = caplog.records
    assert "the queue 'results' was deleted" in record.getMessage()


def test_detach_by_the_broker_rolls_back(harness: RecordingHarness) -> None:
    client = MultiSessionClient(harness)
    client.control.command(Declare(), settled=True)
    assert client.control.detached
    assert harness.connect().receiver().drain() == ["m1+1", "m2"]
