"""Sends that a lost connection interrupted arrive once and in order, however the reconnect goes."""

import random
from concurrent.futures import Future

import pytest

from tests.support.protocol.peer import message
from tests.support.protocol.producer_peer import set_session_window
from tests.support.protocol.reconnecting_peer import ReconnectingPeer


@pytest.mark.parametrize("refusals", [0, 3])
def test_unwritten_send_arrives_once(refusals):
    peer = ReconnectingPeer()
    producer = peer.producer(peer.auto_session())
    set_session_window(peer, False)
    assert producer.post(message(1), Future()) and producer.post(message(2), None)
    peer.reconnect(refusals)
    assert peer.received() == [message(1), message(2)]


@pytest.mark.parametrize(("has_caller", "warnings"), [(True, 0), (False, 1)])
def test_send_in_flight_is_reported_once(has_caller, warnings, caplog):
    peer = ReconnectingPeer()
    assert peer.producer(peer.auto_session()).post(message(1), Future() if has_caller else None)
    peer.reconnect(refusals=3)
    assert caplog.text.count("may have been lost") == warnings


def test_second_loss_during_the_resend_keeps_the_order():
    peer = ReconnectingPeer()
    producer = peer.producer(peer.auto_session())
    set_session_window(peer, False)
    assert all(producer.post(message(number), None) for number in range(4))
    peer.credit = 0
    peer.reconnect()
    set_session_window(peer, False)
    peer.receiver().flow(2)
    assert peer.received() == []
    peer.credit = 10
    peer.reconnect()
    assert peer.received() == [message(number) for number in range(4)]


def test_send_whose_credit_was_revoked_keeps_its_place():
    peer = ReconnectingPeer()
    session = peer.auto_session()
    producer, other = peer.producer(session), peer.producer(session)
    set_session_window(peer, False)
    assert producer.post(message(1), None) and other.post(message(0), None) and producer.post(message(2), None)
    peer.receiver().flow(0)
    peer.allow_frames(1)
    assert peer.received() == [message(0)]
    peer.reconnect()
    assert peer.received() == [message(0), message(1), message(2)]


@pytest.mark.parametrize("resend_in_flight", [False, True])
def test_random_flow_control_and_losses(resend_in_flight):
    for seed in range(40):
        check_random_run(seed, resend_in_flight)


def check_random_run(seed, resend_in_flight):
    """No acknowledgement is lost here, so the broker must hold exactly the confirmed sends."""
    rng, peer = random.Random(seed), ReconnectingPeer(resend_in_flight=resend_in_flight)
    session = peer.auto_session()
    sends = {peer.producer(session): {} for _ in range(2)}
    for number in range(60):
        (action,) = rng.choices(["send", "credit", "window", "cut"], [6, 2, 2, 1])
        if action == "send":
            producer = rng.choice(list(sends))
            if producer.post(message(number), outcome := Future()):
                sends[producer][message(number)] = outcome
        elif action == "cut":
            peer.credit = rng.choice([0, 1, 100])
            peer.reconnect(refusals=rng.randrange(3))
        else:
            peer.pump()
            if action == "credit":
                rng.choice(peer.receivers()).flow(rng.choice([0, 1, 2, 100]))
                peer.pump()
            else:
                peer.allow_frames(rng.randrange(3))
    peer.credit = 100
    peer.reconnect()
    for outcomes in sends.values():
        errors = {payload: outcome.exception(0) for payload, outcome in outcomes.items()}
        confirmed = [payload for payload, error in errors.items() if error is None]
        assert [payload for payload in peer.received() if payload in outcomes] == confirmed, seed
        assert all(error.outcome_unknown and not resend_in_flight for error in errors.values() if error), seed
