"""The client as transaction controller (Part 4): the frames it sends and how it handles failures."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsish.client.commit import commit, rollback
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Rejected
from jmsish.codec.termini import Coordinator, Source
from jmsish.codec.transactions import Declare, Discharge, decode_control
from jmsish.errors import (
    ConnectionLostError,
    JMSError,
    JMSSecurityError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.frames import Frame
from tests.support.protocol.peer import Peer, message
from tests.support.transactions.brokers import (
    BrokerJ,
    CapabilitiesPeer,
    CoordinatorPeer,
    NoCoordinator,
    SilentCoordinator,
)
from tests.support.transactions.calls import play

ROLLBACK = "amqp:transaction:rollback"


def control_transfers(peer: Peer) -> list[Frame]:
    frames = []
    for frame in peer.frames:
        if frame.name == "transfer" and frame.payload[:3] == b"\x00\x53\x77" and frame.payload[4:5] in b"\x53":
            frames.append(frame)
    return frames


def session_with_work(peer: Peer) -> Any:
    """Receive one message and send one in a transaction. Return the session, consumer and producer."""
    session = peer.session()
    consumer, producer = peer.consumer(session), peer.producer(session)
    peer.enqueue(2)
    peer.receive(consumer, 1)
    peer.run(producer.send(message(9), None))
    peer.take_log()
    return session, consumer, producer


# --- The control link


def test_control_link_attach_fields() -> None:
    peer = Peer()
    peer.session()
    (link,) = peer.coordinators
    assert isinstance(link.remote_target, Coordinator) and not link.is_sender, "the client is the sending end"
    assert link.remote_target.capabilities == ("amqp:local-transactions",)
    source = link.remote_source
    assert isinstance(source, Source) and "amqp:rejected:list" in (source.outcomes or ())


@pytest.mark.parametrize("offered", [(), ("amqp:local-transactions",), ("amqp:local-transactions", "vendor:more")])
def test_sufficient_capabilities_are_accepted(offered: tuple[str, ...]) -> None:
    """Broker-J supports transactions but advertises no capabilities."""
    peer = CapabilitiesPeer(offered)
    assert peer.session().controller is not None


def test_missing_local_transactions_capability_raises() -> None:
    peer = CapabilitiesPeer(("amqp:distributed-transactions",))
    with pytest.raises(UnsupportedFeatureError, match="local transactions"):
        peer.session()
    assert [frame.name for frame in peer.frames[-2:]] == ["detach", "end"]
    assert peer.core.sessions == {}
    peer.session(AcknowledgeMode.AUTO)


@pytest.mark.parametrize("how", ["attach refused", "attach refused without an error", "session ended"])
@pytest.mark.parametrize("condition", ["amqp:not-implemented", "amqp:not-found", "amqp:not-allowed"])
def test_missing_coordinator_raises_unsupported_feature(how: str, condition: str) -> None:
    peer = NoCoordinator(how, condition)
    with pytest.raises(UnsupportedFeatureError, match="transactions") as caught:
        peer.session()
    if how != "attach refused without an error":
        assert caught.value.condition == condition and "no such thing" in str(caught.value)
    assert peer.core.sessions == {}
    peer.session(AcknowledgeMode.AUTO)


def test_forbidden_coordinator_raises_a_security_error() -> None:
    with pytest.raises(JMSSecurityError):
        NoCoordinator("attach refused", "amqp:unauthorized-access").session()


def test_rejected_declare_raises_with_the_reason() -> None:
    peer = CoordinatorPeer()
    peer.declare_answer = Rejected(AmqpError("amqp:resource-limit-exceeded", "too many transactions"))
    with pytest.raises(Exception, match="too many transactions"):
        peer.session()
    assert peer.core.sessions == {}


@pytest.mark.parametrize("closed", [True, False])
def test_control_link_detach_is_answered(closed: bool) -> None:
    peer = Peer()
    peer.session()
    peer.take_log()
    peer.coordinators[0].detach(closed=closed)
    assert peer.take_log() == ["detach"]


# --- Declare and discharge


def test_control_messages_are_unsettled_amqp_values() -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    peer.run(commit(session))
    frames = control_transfers(peer)
    assert len(frames) == 3 and not any(frame.settled for frame in frames)
    commands = [decode_control(frame.payload) for frame in frames]
    assert [type(command) for command in commands] == [Declare, Discharge, Declare]
    assert all(command.global_id is None for command in commands if isinstance(command, Declare))
    assert all(frame.state is None for frame in frames)


def test_one_credit_per_command_is_enough() -> None:
    peer = BrokerJ()
    session, consumer, producer = session_with_work(peer)
    for number in range(5):
        peer.run(producer.send(message(20 + number), None))
        peer.run(commit(session))
        peer.run(producer.send(message(30 + number), None))
        peer.run(rollback(session))
    assert [command for command in peer.commands if command != "declare"] == ["commit", "rollback"] * 5


def test_declared_id_is_used_for_work_and_discharge() -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    ids = [frame.state.txn_id for frame in peer.frames if frame.name == "transfer" and frame.state is not None]
    ids += [frame.state.txn_id for frame in peer.frames if frame.name == "disposition" and frame.state is not None]
    assert ids == [b"txn-1", b"txn-1"]
    peer.run(commit(session))
    (discharge,) = [decode_control(f.payload) for f in control_transfers(peer) if b"\x53\x32" in f.payload[:8]]
    assert isinstance(discharge, Discharge) and discharge.txn_id == b"txn-1"


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_response_may_be_settled_or_unsettled(settled: bool) -> None:
    peer = CoordinatorPeer()
    peer.settles = settled
    session, _, _ = session_with_work(peer)
    peer.run(commit(session))
    peer.pump()
    assert peer.commands == ["declare", "commit", "declare"]
    assert all(not item.engine_session.outgoing for item in peer.core.sessions)


def test_commit_takes_one_round_trip() -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    steps = peer.begin(commit(session))
    data = peer.core.take_output()
    peer.engine.receive(data)
    peer._react()
    peer.core.receive(peer.engine.take_output())
    assert peer.core.take_output() == b""
    peer.run(steps)
    assert peer.take_log() == []


def test_empty_transaction_sends_nothing() -> None:
    peer = Peer()
    session = peer.session()
    peer.take_log()
    for _ in range(3):
        peer.run(commit(session))
        peer.run(rollback(session))
    assert peer.take_log() == []


@pytest.mark.parametrize("method", ["sends", "receives"])
def test_one_way_transaction_sends_no_extra_frames(method: str) -> None:
    peer = Peer()
    session = peer.session()
    if method == "sends":
        producer = peer.producer(session)
        peer.take_log()
        peer.run(producer.send(message(1), None))
        expected = ["transfer", "commit", "declare"]
    else:
        consumer = peer.consumer(session)
        peer.enqueue(1)
        peer.take_log()
        peer.receive(consumer, 1)
        expected = ["accepted in a transaction 0", "commit", "declare"]
    peer.run(commit(session))
    assert peer.take_log() == expected


# --- Transactional work


def test_every_frame_of_a_send_carries_the_id() -> None:
    peer = Peer()
    peer.core.engine.max_frame_out = 512
    session = peer.session()
    producer = peer.producer(session)
    peer.run(producer.send(message(1) + b"\x00\x53\x78\xd1\x00\x00\x04\x04\x00\x00\x00\x00" + bytes(1024), None))
    peer.pump()
    frames = [frame for frame in peer.frames if frame.name == "transfer"][-3:]
    assert [frame.more for frame in frames] == [True, True, False]
    assert all(not frame.settled and frame.state.txn_id == b"txn-1" for frame in frames)


def test_acknowledgement_has_transaction_and_outcome() -> None:
    peer = Peer()
    session = peer.session()
    consumer = peer.consumer(session)
    peer.enqueue(1)
    peer.receive(consumer, 1)
    (frame,) = [frame for frame in peer.frames if frame.name == "disposition"]
    assert frame.settled and frame.state.txn_id == b"txn-1" and frame.state.outcome.name == "accepted"


def test_client_never_uses_transactional_acquisition() -> None:
    """As a result, it does not need to revoke credit before a discharge."""
    peer = Peer()
    session, _, _ = session_with_work(peer)
    peer.run(commit(session))
    peer.run(rollback(session))
    assert not any(frame.properties for frame in peer.frames if frame.name == "flow")


# --- Failures


@pytest.mark.parametrize("condition", [ROLLBACK, "amqp:transaction:timeout", "amqp:transaction:unknown-id", "x:y"])
def test_rejected_commit_carries_the_broker_condition(condition: str, caplog: pytest.LogCaptureFixture) -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    peer.answer = lambda fail: Rejected(AmqpError(condition, "because"))
    with (
        caplog.at_level(logging.INFO, logger="jmsish.client"),
        pytest.raises(TransactionRolledBackError, match="because") as caught,
    ):
        peer.run(commit(session))
    assert caught.value.condition == condition
    (record,) = caplog.records
    assert record.levelno == logging.WARNING and "because" in record.getMessage()


def test_released_commit_is_a_rollback() -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    peer.answer = lambda fail: RELEASED
    with pytest.raises(TransactionRolledBackError, match="(?i)released"):
        peer.run(commit(session))


def test_requested_rollback_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    with caplog.at_level(logging.INFO, logger="jmsish.client"):
        peer.run(rollback(session))
        peer.run(session.close())
    assert not caplog.records


DETACHES: list[tuple[AmqpError | None, type[Exception]]] = [
    (AmqpError(ROLLBACK, "no"), TransactionRolledBackError),
    (AmqpError("amqp:transaction:timeout", "late"), TransactionRolledBackError),
    (AmqpError("amqp:internal-error", "oh"), TransactionInDoubtError),
    (None, TransactionInDoubtError),
]


@pytest.mark.parametrize(("error", "expected"), DETACHES, ids=["rollback", "timeout", "internal", "no-error"])
def test_control_link_loss_during_commit(
    error: AmqpError | None, expected: type[Exception], caplog: pytest.LogCaptureFixture
) -> None:
    """Only a transaction error proves a rollback. Any other detach leaves the commit in doubt."""
    peer = SilentCoordinator()
    session, consumer, producer = session_with_work(peer)
    steps = peer.begin(commit(session))
    peer.pump()
    peer.coordinators[0].detach(closed=True, error=error)
    with caplog.at_level(logging.INFO, logger="jmsish.client"), pytest.raises(expected):
        peer.run(steps)
    assert len(caplog.records) == 1
    peer.resume()
    peer.run(producer.send(message(10), None))
    peer.run(commit(session))
    assert peer.commands[-3:] == ["declare", "commit", "declare"], "the session must continue on a new control link"


def test_control_link_loss_during_rollback_succeeds() -> None:
    peer = SilentCoordinator()
    session, _, _ = session_with_work(peer)
    play(peer, rollback(session), lambda: peer.coordinators[0].detach(closed=True, error=AmqpError(ROLLBACK, "gone")))


def test_control_link_loss_with_work_fails_the_next_commit(caplog: pytest.LogCaptureFixture) -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    with caplog.at_level(logging.INFO, logger="jmsish.client"):
        peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:internal-error", "oh"))
        peer.pump()
    assert len(caplog.records) == 1 and "1 messages sent" in caplog.records[0].getMessage()
    with pytest.raises(TransactionRolledBackError, match="oh"):
        peer.run(commit(session))
    peer.run(commit(session))


def test_control_link_loss_without_work_is_silent(caplog: pytest.LogCaptureFixture) -> None:
    peer = Peer()
    session, _, producer = session_with_work(peer)
    peer.run(commit(session))
    with caplog.at_level(logging.INFO, logger="jmsish.client"):
        peer.coordinators[0].detach(closed=True)
        peer.pump()
    peer.run(producer.send(message(1), None))
    peer.run(commit(session))
    assert not caplog.records and len(peer.coordinators) == 2


def test_commit_accepted_before_the_detach_succeeds() -> None:
    """The outcome and the detach arrive in one read. Only the next declare is lost."""
    peer = CoordinatorPeer()
    session, _, producer = session_with_work(peer)
    peer.declare_answer = None
    peer.detach_after_discharge = True
    peer.run(commit(session))
    peer.detach_after_discharge = False
    peer.declare_answer = "declared"
    peer.run(producer.send(message(10), None))
    peer.run(commit(session))


@pytest.mark.parametrize("is_commit", [True, False], ids=["commit", "rollback"])
def test_connection_loss_during_discharge(is_commit: bool) -> None:
    peer = SilentCoordinator()
    session, _, _ = session_with_work(peer)
    with pytest.raises(TransactionInDoubtError if is_commit else ConnectionLostError):
        play(peer, commit(session) if is_commit else rollback(session), peer.core.receive_eof)


def test_connection_loss_just_after_the_drain_fails_the_rollback() -> None:
    peer = Peer()
    session, _, _ = session_with_work(peer)
    steps = peer.begin(rollback(session))
    peer.pump()
    peer.core.receive_eof()
    with pytest.raises(ConnectionLostError):
        peer.run(steps)


def test_session_end_during_commit_is_in_doubt() -> None:
    peer = SilentCoordinator()
    session, _, _ = session_with_work(peer)
    steps = peer.begin(commit(session))
    peer.pump()
    peer.coordinators[0].session.end(AmqpError("amqp:internal-error", "oh"))
    with pytest.raises(TransactionInDoubtError, match="oh"):
        peer.run(steps)


@pytest.mark.parametrize("is_commit", [True, False], ids=["commit", "rollback"])
def test_control_link_loss_during_drain_rolls_back(is_commit: bool) -> None:
    peer = Peer(cancel_on_commit="always")  # Makes the commit drain too.
    session, _, _ = session_with_work(peer)
    peer.answers_drains = False
    steps = peer.begin(commit(session) if is_commit else rollback(session))
    peer.pump()
    peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:internal-error", "oh"))
    peer.answers_drains = True
    peer.pump()
    if is_commit:
        with pytest.raises(TransactionRolledBackError, match="oh"):
            peer.run(steps)
    else:
        peer.run(steps)
    peer.run(commit(session))
    assert [line for line in peer.log if line in ("commit", "rollback")] == []


# --- Continuing after a failure


def test_rejected_declare_raises_from_the_next_send() -> None:
    peer = CoordinatorPeer()
    session, _, producer = session_with_work(peer)
    peer.declare_answer = Rejected(AmqpError("amqp:resource-limit-exceeded", "too many transactions"))
    peer.run(commit(session))
    with pytest.raises(JMSError, match="too many transactions"):
        peer.run(producer.send(message(10), None))
    peer.declare_answer = "declared"
    peer.run(producer.send(message(10), None))
    peer.run(commit(session))
    assert peer.commands[-3:] == ["declare", "commit", "declare"]
    assert len(peer.coordinators) == 1


@pytest.mark.parametrize("outcome", [Rejected(AmqpError("amqp:transaction:unknown-id", "which?")), MODIFIED_FAILED])
def test_rejected_rollback_still_succeeds(outcome: Any) -> None:
    """A coordinator cannot refuse a rollback (4.3); an unknown transaction is already rolled back."""
    peer = Peer()
    session, _, producer = session_with_work(peer)
    peer.answer = lambda fail: outcome
    peer.run(rollback(session))
    peer.answer = lambda fail: ACCEPTED
    peer.run(producer.send(message(10), None))
    peer.run(commit(session))
    states = [frame.state.txn_id for frame in peer.frames if frame.name == "transfer" and frame.state is not None]
    assert states == [b"txn-1", b"txn-2"]


def test_work_in_a_lost_transaction_is_not_sent() -> None:
    peer = Peer(profile="broker-j")  # Behind an unknown peer, the consumer would give up its messages.
    session, consumer, producer = session_with_work(peer)
    peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:internal-error", "oh"))
    peer.pump()
    peer.take_log()
    peer.run(producer.send(message(10), None))
    peer.receive(consumer, 1)
    assert not [line for line in peer.take_log() if "transfer" in line or "accepted" in line]
    with pytest.raises(TransactionRolledBackError, match="oh"):
        peer.run(commit(session))
    peer.take_log()
    peer.run(producer.send(message(11), None))
    peer.run(commit(session))
    assert peer.take_log() == ["attach", "declare", "transfer", "commit", "declare"]


def test_connection_loss_fails_send_commit_and_rollback() -> None:
    peer = Peer()
    session, _, producer = session_with_work(peer)
    peer.core.receive_eof()
    for steps in (producer.send(message(10), None), commit(session), rollback(session)):
        with pytest.raises(ConnectionLostError):
            peer.run(steps)
