"""Behind a router, a rollback follows the outcomes of its sends, because it could overtake the messages."""

import pytest

from jmsish._api.deadline import bounded
from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.operations import StepFuture
from jmsish.client.streamed_send import StreamedSend
from jmsish.codec.states import ACCEPTED, TransactionalState
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError
from tests.support.protocol.peer import SESSION_CALLS, Peer, message

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


class SlowPeer(Peer):
    """Confirms sends only when the test says so."""

    def __init__(self, properties=DISPATCH, request_timeout=10, **options):
        self.unconfirmed = []
        super().__init__(properties=properties, request_timeout=request_timeout, **options)
        self.transacted = self.session()
        self.sender = self.producer(self.transacted)

    def _delivered(self, link, delivery):
        if link in self.coordinators:
            super()._delivered(link, delivery)
        else:
            self.unconfirmed.append(delivery)

    def send(self, context=None):
        self.run(self.sender.send(message(1), context))
        self.take_log()

    def confirm(self):
        delivery = self.unconfirmed.pop()
        delivery.link.session.disposition(delivery, TransactionalState(delivery.remote_state.txn_id, ACCEPTED), True)

    def take_endings(self):
        return [line for line in self.take_log() if line in ("commit", "rollback", "end")]


def interrupt(steps):
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())


def test_rollback_waits_for_every_outcome():
    peer = SlowPeer()
    peer.send()
    peer.send()
    steps = peer.begin(rollback(peer.transacted))
    peer.confirm()
    assert peer.take_endings() == []
    peer.confirm()
    peer.run(steps)
    assert peer.take_endings() == ["rollback"]


def test_rollback_on_a_broker_does_not_wait():
    peer = SlowPeer(properties=None, force_sync_send=True)
    peer.send()
    peer.run(rollback(peer.transacted))
    assert peer.take_log() == ["rollback", "declare"]


def test_rollback_of_confirmed_sends_costs_no_further_frame():
    peer = SlowPeer()
    peer.send()
    peer.confirm()
    peer.pump()
    peer.run(rollback(peer.transacted))
    assert peer.take_log() == ["rollback", "declare"]


def send_stream(peer):
    stream = StreamedSend(peer.sender, None)
    peer.run(stream.begin())
    stream.put(message(1), last=True)


def give_up_send(peer):
    outcome = StepFuture()
    peer.send(outcome)
    peer.core.abandon_send(outcome)


@pytest.mark.parametrize("send", [SlowPeer.send, send_stream, give_up_send])
def test_rollback_without_its_caller_waits_too(send):
    peer = SlowPeer()
    send(peer)
    roll_back_nowait(peer.transacted)
    assert peer.take_endings() == []
    peer.confirm()
    assert peer.take_endings() == ["rollback"]


def test_commit_that_rolls_back_instead_waits_too():
    peer = SlowPeer()
    peer.send()
    peer.transacted.transaction.set_rollback_only(JMSError("another send was refused"))
    steps = peer.begin(commit(peer.transacted))
    assert peer.take_endings() == []
    peer.confirm()
    with pytest.raises(TransactionRolledBackError):
        peer.run(steps)
    assert peer.take_endings() == ["rollback"]


@pytest.mark.parametrize(("request_timeout", "seconds"), [(10, 9), (None, 59)])
def test_send_that_is_never_answered_lets_the_rollback_succeed_in_time(request_timeout, seconds):
    peer = SlowPeer(request_timeout=request_timeout)
    peer.send()
    steps = peer.begin(rollback(peer.transacted))
    peer.pump()
    peer.core.tick(seconds)
    assert peer.take_endings() == ["rollback"]
    peer.run(steps)


def test_wait_leaves_time_within_the_deadline_of_its_call():
    peer = SlowPeer()
    peer.send()
    steps = peer.begin(bounded(peer.core, peer.core.now + 1, rollback(peer.transacted)))
    peer.pump()
    _, end_of_wait = steps.send(None)
    assert end_of_wait < peer.core.now + 1
    steps.throw(OperationTimeoutError("the wait has ended"))
    assert peer.take_endings() == ["rollback"]


def test_commit_whose_send_is_never_answered_has_rolled_back_when_it_raises():
    peer = SlowPeer()
    peer.send()
    with pytest.raises(TransactionRolledBackError, match="the router may still deliver"):
        peer.run(commit(peer.transacted))
    assert peer.take_endings() == ["rollback"]


def test_call_that_times_out_on_a_stalled_network_leaves_the_rollback_waiting():
    peer = SlowPeer()
    peer.send()
    steps = peer.begin(rollback(peer.transacted))
    steps.throw(OperationTimeoutError("the router has not read the send"))
    assert peer.take_endings() == []


def test_close_writes_an_earlier_rollback_whose_send_is_never_answered():
    peer = SlowPeer()
    peer.send()
    roll_back_nowait(peer.transacted)
    peer.run(peer.transacted.close())
    assert peer.take_endings() == ["rollback", "end"]


def test_close_rolls_back_in_time_although_a_send_without_a_caller_is_never_answered():
    peer = SlowPeer()
    give_up_send(peer)
    peer.run(peer.transacted.close())
    assert peer.take_endings() == ["rollback", "end"]


def send_large(peer):
    peer.run(peer.sender.send(message(1).ljust(200_000), None))


@pytest.mark.parametrize(
    ("send", "endings"), [(SlowPeer.send, ["rollback", "end"]), (send_large, []), (send_stream, [])]
)
def test_closing_connection_gives_up_only_on_small_sends(send, endings):
    peer = SlowPeer()
    send(peer)
    peer.run(peer.core.close())
    assert peer.take_endings() == endings


def test_stalled_network_does_not_use_up_the_wait():
    peer = SlowPeer()
    peer.send()
    roll_back_nowait(peer.transacted)
    peer.core.tick(20)
    peer.core.tick(40)
    assert peer.take_endings() == []


def test_detached_producer_ends_the_wait():
    peer = SlowPeer()
    peer.send()
    roll_back_nowait(peer.transacted)
    peer.unconfirmed[0].link.detach(closed=True)
    assert peer.take_endings() == ["rollback"]


@pytest.mark.parametrize("has_rolled_back", [False, True])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_close_ends_the_session_only_after_the_outcomes(has_rolled_back, is_interrupted):
    peer = SlowPeer()
    peer.send()
    if has_rolled_back:
        roll_back_nowait(peer.transacted)
    steps = peer.begin(SESSION_CALLS["close"](peer.transacted))
    if is_interrupted:
        interrupt(steps)
    assert peer.take_endings() == []
    peer.confirm()
    if not is_interrupted:
        peer.run(steps)
    assert peer.take_endings() == ["rollback", "end"]
    assert not peer.core.sessions


def test_lost_connection_ends_a_close_that_waits():
    peer = SlowPeer()
    peer.send()
    interrupt(peer.begin(peer.transacted.close()))
    peer.core.receive_eof()
    assert peer.transacted.ended.done()
    assert peer.transacted.controller.hold is None
