"""What becomes of a transaction, and of the calls that wait for one, when the broker is out of reach for a while."""

from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial

import pytest

import jmsish
from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.receive import receive
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Coordinator
from jmsish.engine.link import BaseLink
from tests.support.protocol.peer import message
from tests.support.protocol.producer_peer import set_session_window
from tests.support.protocol.reconnecting_peer import ReconnectingPeer
from tests.support.transactions.calls import play

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}
LINK_LOST = AmqpError("qd:routed-link-lost")
TIMED_OUT = AmqpError("amqp:transaction:timeout")


class OutagePeer(ReconnectingPeer):
    """Serves one transacted session, with a consumer and a producer."""

    def __init__(self, properties=None, **options):
        self.held_commands = None
        """If this is a list, the coordinator answers only in `resume`."""
        super().__init__(properties, **options)
        self.transacted = self.session()
        self.reader = self.consumer(self.transacted)
        self.writer = self.producer(self.transacted)
        self.cut = self.core.receive_eof
        self.take_log()

    def _delivered(self, link, delivery):
        if self.held_commands is not None and link in self.coordinators:
            self.held_commands.append(delivery)
        else:
            super()._delivered(link, delivery)

    def reconnect(self):
        self.links.clear()
        self.held_commands = None
        super().reconnect()

    def resume(self, count=None):
        """Answer the first `count` held commands, or else all of them and every later one."""
        held = self.held_commands
        self.held_commands = None if count is None else held[count:]
        for delivery in held[:count]:
            super()._delivered(delivery.link, delivery)
        self.pump()

    def end_control_link(self, error=LINK_LOST):
        self.held_commands = None
        self.coordinators[-1].detach(closed=True, error=error)
        self.pump()

    def answer_coordinator(self, answer):
        self.answer_attach = lambda link: answer(link) if isinstance(link.remote_target, Coordinator) else link.attach()

    def send(self, number, *events):
        play(self, self.writer.send(message(number), None), *events)

    def commit(self, *events):
        play(self, commit(self.transacted), *events)

    def delay_next_declare(self):
        self.send(0)
        self.held_commands = []
        roll_back_nowait(self.transacted)
        self.pump()
        self.posted.clear()

    def take_commands(self):
        return [line for line in self.take_log() if line in ("declare", "commit", "rollback")]


# --- A lost connection


@pytest.mark.parametrize(
    ("call", "has_credit", "error"),
    [
        (commit, True, jmsish.TransactionInDoubtError),
        (commit, False, jmsish.TransactionRolledBackError),
        (rollback, True, None),
        (rollback, False, None),
    ],
)
def test_interrupted_discharge_is_in_doubt_only_if_a_commit_was_sent(call, has_credit, error):
    peer = OutagePeer(resend_in_flight=True)
    peer.coordinators[0].flow(int(has_credit))
    peer.held_commands = []
    peer.send(1)
    with pytest.raises(error) if error else nullcontext():
        play(peer, call(peer.transacted), peer.cut)
    peer.take_log()
    peer.send(2, peer.reconnect)
    peer.commit()
    assert peer.take_commands() == ["declare", "commit", "declare"]
    assert peer.received() == [message(1), message(2)]


@pytest.mark.parametrize("call", [commit, rollback])
def test_send_after_the_end_of_an_empty_transaction_waits_for_the_reconnect(call, caplog):
    peer = OutagePeer()
    peer.send(1)
    peer.commit()
    peer.cut()
    play(peer, call(peer.transacted))
    peer.send(2, peer.reconnect)
    peer.commit()
    assert peer.received() == [message(1), message(2)]
    assert "did not succeed" not in caplog.text


@pytest.mark.parametrize(("has_work", "reason"), [(False, "while the connection was lost"), (True, "peer failed")])
def test_send_during_an_outage_fails_the_commit_and_so_does_the_rest_of_its_work(has_work, reason):
    peer = OutagePeer()
    if has_work:
        peer.send(1)
    peer.cut()
    peer.send(2)
    peer.reconnect()
    peer.send(3)
    with pytest.raises(jmsish.TransactionRolledBackError, match=reason):
        peer.commit()
    peer.send(4)
    peer.commit()
    assert peer.received() == [message(1)] * has_work + [message(4)]


def test_work_that_begins_during_the_restore_stays_out_of_the_new_transaction():
    peer = OutagePeer()
    peer.cut()
    peer.held_commands = []
    play(peer, peer.core.reconnect(), partial(peer.send, 1), peer.resume)
    assert not peer.writer.post(message(2), None)
    with pytest.raises(jmsish.TransactionRolledBackError):
        peer.commit()
    assert peer.received() == []


def test_restored_session_can_send_while_another_is_still_being_restored():
    peer = OutagePeer()
    peer.session()
    peer.cut()
    peer.held_commands = []
    play(peer, peer.core.reconnect(), partial(peer.resume, 1), partial(peer.send, 1), peer.resume)
    peer.commit()
    assert peer.received() == [message(1)]


def test_send_after_the_restore_succeeds_even_if_its_declare_was_lost():
    peer = OutagePeer()
    peer.cut()
    peer.held_commands = []
    play(peer, peer.core.reconnect(), partial(peer.end_control_link, TIMED_OUT))
    peer.send(1)
    peer.commit()
    assert peer.received() == [message(1)]


@pytest.mark.parametrize("is_written", [False, True])
def test_send_of_a_lost_transaction_is_not_resent(is_written, caplog):
    peer = OutagePeer(resend_in_flight=True)
    peer.send_outcome = None
    set_session_window(peer, is_written)
    assert peer.writer.post(message(1), outcome := Future()) and peer.writer.post(message(2), None)
    peer.pump()
    peer.posted.clear()
    peer.reconnect()
    assert peer.received() == []
    assert isinstance(outcome.exception(0), jmsish.ConnectionLostError)
    assert "may have been lost" not in caplog.text


def test_consumer_of_a_lost_transaction_detaches_as_soon_as_it_closes():
    peer = OutagePeer()
    peer.enqueue(1)
    peer.receive(peer.reader, 1)
    peer.reconnect()
    play(peer, peer.reader.close())
    assert peer.take_log()[-1] == "detach"


def test_session_whose_control_link_was_interrupted_is_created_on_the_new_connection():
    peer = OutagePeer()
    peer.answer_coordinator(lambda link: None)

    def reconnect():
        peer.answer_coordinator(BaseLink.attach)
        peer.reconnect()

    assert play(peer, peer.core.create_session(jmsish.AcknowledgeMode.TRANSACTED), reconnect).is_ready


def test_restore_that_is_interrupted_at_the_control_link_starts_again_at_once():
    peer = OutagePeer()
    peer.cut()
    peer.answer_coordinator(lambda link: None)

    def cut_again():
        peer.answer_coordinator(BaseLink.attach)
        peer.cut()

    play(peer, peer.core.reconnect(), cut_again)
    assert peer.transacted.is_ready


def test_reconnect_to_a_broker_without_transactions_fails_the_connection():
    peer = OutagePeer()
    peer.cut()
    peer.answer_coordinator(lambda link: link.refuse(AmqpError("amqp:not-implemented")))
    play(peer, peer.core.reconnect())
    with pytest.raises(jmsish.ConnectionLostError, match="did not restore a session"):
        peer.core.check()


# --- Waiting for the next transaction


@pytest.mark.parametrize("event", ["resume", "reconnect", "end_control_link"])
def test_receive_that_waits_for_a_declare_outlasts_an_outage(event):
    peer = OutagePeer()
    peer.delay_next_declare()

    def recover():
        getattr(peer, event)()
        peer.enqueue(1)

    assert play(peer, receive(peer.reader, None, wait=False), recover).payload == message(1)
    peer.commit()
    assert peer.take_log()[-3:] == ["accepted in a transaction 0", "commit", "declare"]


def test_send_raises_if_the_broker_ends_the_transaction_that_it_waits_for():
    peer = OutagePeer()
    peer.delay_next_declare()
    with pytest.raises(jmsish.TransactionRolledBackError):
        peer.send(1, partial(peer.end_control_link, TIMED_OUT))
    assert peer.received() == []


@pytest.mark.parametrize("ending", ["rollback", "timeout"])
def test_call_that_wakes_late_does_not_use_a_transaction_that_has_ended(ending):
    peer = OutagePeer()
    peer.delay_next_declare()

    def declare_and_end():
        peer.resume()
        if ending == "rollback":
            peer.send(1)
            roll_back_nowait(peer.transacted)
        else:
            peer.end_control_link(TIMED_OUT)

    peer.send(2, declare_and_end)
    assert peer.posted[-1].remote_state.txn_id == b"txn-3"


def test_send_raises_if_the_session_ends_just_after_the_declare():
    peer = OutagePeer()
    peer.delay_next_declare()
    end = partial(peer.coordinators[0].session.end, AmqpError("amqp:internal-error", "oh"))
    with pytest.raises(jmsish.JMSError, match="the broker ended the session"):
        peer.send(1, lambda: (peer.resume(), end()))


def test_receive_stops_waiting_for_a_transaction_that_another_call_has_lost():
    peer = OutagePeer()
    peer.cut()

    def send_and_reconnect():
        peer.send(1)
        peer.reconnect()
        peer.enqueue(1, first=2)

    assert play(peer, receive(peer.reader, None), send_and_reconnect).payload == message(2)
    with pytest.raises(jmsish.TransactionRolledBackError):
        peer.commit()


@pytest.mark.parametrize(("request_timeout", "timeout", "expected"), [(10, 3, 3), (10, 30, 10), (None, 30, 30)])
def test_wait_for_a_declare_ends_at_the_earlier_of_two_limits(request_timeout, timeout, expected):
    peer = OutagePeer(request_timeout=request_timeout)
    peer.delay_next_declare()
    _, deadline = next(receive(peer.reader, peer.core.now + timeout))
    assert deadline == peer.core.now + expected


@pytest.mark.parametrize("outage", ["cut", "end_control_link"])
def test_close_ends_the_calls_that_wait_for_a_transaction(outage):
    peer = OutagePeer(DISPATCH)
    peer.answer_coordinator(lambda link: None)
    getattr(peer, outage)()
    peer.commit()
    assert play(peer, receive(peer.reader, None), peer.reader.begin_close) is None
    with pytest.raises(jmsish.IllegalStateError):
        peer.send(1, peer.transacted.begin_close)


# --- An unreachable coordinator


@pytest.mark.parametrize("condition", ["qd:no-route-to-dest", "amqp:not-found"])
def test_unreachable_coordinator_is_tried_twice_a_second_and_one_attempt_at_a_time(condition, caplog):
    peer = OutagePeer(DISPATCH)
    peer.answer_coordinator(lambda link: link.refuse(AmqpError(condition)))
    peer.end_control_link()
    assert "coordinator behind peer is unreachable" in caplog.text

    def tick(now):
        return peer.core.tick(now), peer.take_log().count("attach")

    assert [tick(0), tick(0.25)] == [(0.5, 1), (0.5, 0)]
    peer.answer_coordinator(lambda link: None)
    assert [tick(0.5), tick(1)] == [(1, 1), (1.5, 0)]


@pytest.mark.parametrize(
    "refuse",
    [
        lambda link: link.refuse(AmqpError("amqp:not-implemented")),
        lambda link: link.attach(target=Coordinator(("amqp:distributed-transactions",))),
    ],
    ids=["refused", "no local transactions"],
)
def test_coordinator_is_not_tried_again_after_a_final_refusal(refuse):
    peer = OutagePeer(DISPATCH)
    peer.answer_coordinator(refuse)
    peer.end_control_link()
    peer.core.tick(1)
    peer.take_log()
    peer.core.tick(2)
    assert peer.take_log() == []


def test_lost_connection_is_not_blamed_on_the_coordinator():
    peer = OutagePeer(DISPATCH)
    peer.end_control_link()
    peer.cut()
    peer.commit()
    with pytest.raises(jmsish.OperationTimeoutError, match="the wait has ended"):
        peer.send(1, jmsish.OperationTimeoutError)
