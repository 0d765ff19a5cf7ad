"""The failure policy and the batch sizer, without a broker."""

from types import SimpleNamespace

import pytest

import jmsish
from jmsish._api.dead_letters import default_dead_letter_queue
from jmsish.app.dead_letters import narrow_composite
from jmsish.app.policy import (
    Action,
    Cause,
    DependencyDown,
    Failure,
    Progress,
    RetryPolicy,
    TimeLimitExceeded,
    classify_send,
)
from jmsish.client.vendor import Vendor
from jmsish.destination import Queue

ERROR = KeyError("sofa")


def make_policy(**options):
    return RetryPolicy(**{"max_attempts": 3, "max_deliveries": 8, "backoff": 1, "max_backoff": 60, **options})


def decide(policy, causes, expires_in=None, step=0):
    progress = Progress()
    return [policy.decide(progress, Failure(cause, ERROR), step * n, expires_in) for n, cause in enumerate(causes)]


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (RuntimeError(), Cause.FAILED),
        (jmsish.DeadLetter(), Cause.PERMANENT),
        (ConnectionResetError(), Cause.UNAVAILABLE),
        (FileNotFoundError(), Cause.PERMANENT),  # more specific than OSError
        (TimeoutError(), Cause.UNAVAILABLE),
        (TimeLimitExceeded(), Cause.FAILED),
        (DependencyDown(), Cause.UNAVAILABLE),
    ],
)
def test_most_specific_class_decides(error, cause):
    assert make_policy(pause_on=(OSError,), dead_letter_on=(FileNotFoundError,)).classify(error).cause is cause


def test_exception_group_has_the_cause_that_its_members_share():
    classify, group = make_policy(pause_on=(OSError,)).classify, ExceptionGroup
    assert classify(group("", [OSError(), group("", [OSError()])])).cause is Cause.UNAVAILABLE
    assert classify(group("", [OSError(), ERROR])).cause is Cause.FAILED


def test_pauses_between_attempts_count_nothing():
    decisions = decide(make_policy(), [Cause.FAILED, *5 * [Cause.UNAVAILABLE], Cause.FAILED, Cause.FAILED])
    assert [each.action.name for each in decisions] == ["RETRY", *5 * ["PAUSE"], "RETRY", "DEAD_LETTER"]
    assert [each.delay for each in decisions] == [1, 1, 2, 4, 5, 5, 2, 0]


@pytest.mark.parametrize(("max_pause", "last"), [(200, Action.DEAD_LETTER), (None, Action.PAUSE)])
def test_pause_ends_at_max_pause(max_pause, last):
    decisions = decide(make_policy(max_pause=max_pause), 3 * [Cause.UNAVAILABLE], step=100)
    assert [each.action for each in decisions] == [Action.PAUSE, Action.PAUSE, last]


@pytest.mark.parametrize("cause", [Cause.FAILED, Cause.UNAVAILABLE])
def test_message_is_not_handled_after_it_expires(cause):
    first, second = decide(make_policy(), [cause, cause], expires_in=1.5)
    assert first.action is not Action.DEAD_LETTER
    assert (second.action, second.is_final) == (Action.DEAD_LETTER, True)


def test_expiry_does_not_discard_finished_work():
    progress = Progress()
    assert (
        make_policy().decide(progress, Failure(Cause.UNAVAILABLE, ERROR), 0, -1, is_handled=True).action is Action.PAUSE
    )


def test_jitter_only_lengthens_the_delay():
    delays = {decide(make_policy(requeues=True), [Cause.FAILED])[0].delay for _ in range(200)}
    assert len(delays) > 1
    assert 1 <= min(delays) <= max(delays) <= 1.25


def test_dead_letter_queue_of_a_service_bus_subscription_is_a_queue():
    for name in ("orders/Subscriptions/mail", "orders/subscriptions/mail"):
        assert default_dead_letter_queue(jmsish.Queue(name), None) == jmsish.Queue("mail.dead")


def test_dead_letter_queue_leaves_out_a_pattern_before_a_subscription_path():
    assert default_dead_letter_queue(jmsish.Queue("*/subscriptions/mail"), None, Vendor()) == jmsish.Queue("mail.dead")


def test_backoff_keeps_growing_while_the_dead_letter_is_refused():
    policy, progress, delays = make_policy(), Progress(), []
    progress.attempts = 2
    for _ in range(3):
        removal = policy.decide(progress, Failure(Cause.FAILED, ERROR), 0, None)
        delays.append(policy.reconsider(progress, removal, Failure(Cause.UNAVAILABLE, ERROR)).delay)
    assert delays == [4, 8, 16]


def test_failed_attempt_restarts_the_clock_of_the_pause():
    decisions = decide(make_policy(max_pause=150), [Cause.UNAVAILABLE, Cause.FAILED, Cause.UNAVAILABLE], step=100)
    assert decisions[-1].action is Action.PAUSE


def test_copy_that_would_expire_is_not_requeued_although_the_handler_succeeded():
    progress = Progress()
    assert (
        make_policy(requeues=True).decide(progress, Failure(Cause.FAILED, ERROR), 0, 0.5, is_handled=True).action
        is Action.DEAD_LETTER
    )


def test_connection_that_is_lost_again_and_again_uses_attempts():
    decisions = decide(make_policy(), 5 * [Cause.DROPPED])
    assert [each.action.name for each in decisions] == ["PAUSE", "PAUSE", "RETRY", "RETRY", "DEAD_LETTER"]


def test_outage_between_lost_connections_clears_the_message():
    decisions = decide(make_policy(), 3 * [Cause.DROPPED, Cause.DROPPED, Cause.UNAVAILABLE])
    assert {each.action for each in decisions} == {Action.PAUSE}


def test_limit_of_the_client_does_not_count_against_a_message():
    assert classify_send(jmsish.ResourceAllocationError("cannot create a session")).cause is Cause.UNAVAILABLE


@pytest.mark.parametrize("source", ["a,b", "a, queue://b", "queue://b ,a?consumer.priority=1"])
def test_retry_from_a_composite_source_goes_only_to_its_own_queue(source):
    assert narrow_composite(Queue(source), SimpleNamespace(jms_destination=Queue("b"))) == Queue("b")
