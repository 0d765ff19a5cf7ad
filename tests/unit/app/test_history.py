"""What a delivery's history means."""

import pytest

from jmsish.app.history import UNLIMITED, Evidence, count_spare_returns, judge
from jmsish.app.policy import DEFAULT_MAX_DELIVERIES, Progress, RetryPolicy


def judge_with(limit=DEFAULT_MAX_DELIVERIES, known=None, **evidence):
    progress = None
    if known is not None:
        progress = Progress()
        vars(progress).update(known)
    return judge(Evidence(**evidence), progress, RetryPolicy(5, limit, 1, 60))


@pytest.mark.parametrize(
    ("case", "crashes", "attempts", "is_suspect"),
    [
        ({"failures": 1}, 1, 1, False),
        ({"failures": 2}, 2, 1, True),
        ({"failures": 7}, 7, 1, True),
        ({"failures": 1, "limit": 2}, 1, 1, True),
        ({"failures": 5, "own_losses": 4}, 1, 1, False),
        ({"failures": 1, "own_losses": 4, "limit": 1}, 0, 0, False),
        ({"failures": 2, "counts_stops": True}, 2, 0, True),
        ({"failures": 2, "is_private": True}, 2, 1, False),
        ({"failures": 2, "returns": 19}, 2, 1, False),
        ({"failures": 6, "known": {"crashes": 1, "attempts": 3}}, 1, 3, False),
        ({"failures": 4, "returns": 4}, 4, 1, True),
        ({"failures": 4, "returns": 4, "is_grouped": True}, 4, 1, True),
        ({"known": {"stalls": 2}}, 2, 2, True),
        ({"known": {"stalls": 2, "attempts": 2}}, 2, 2, True),
        ({"failures": 2, "known": {"stalls": 1}}, 1, 1, True),
        ({"failures": 2, "own_losses": 1, "known": {"stalls": 1}}, 1, 1, False),
        ({"known": {"timeouts": 2}}, 0, 0, False),
    ],
)
def test_crashes_are_the_failures_that_the_listener_cannot_explain(case, crashes, attempts, is_suspect):
    history = judge_with(**case)
    assert (history.crashes, history.attempts, history.is_suspect) == (crashes, attempts, is_suspect)


@pytest.mark.parametrize(
    ("case", "count", "limit", "reason"),
    [
        ({}, "failures", 8, "may crash"),
        ({"counts_stops": True}, "failures", 30, "may crash"),
        ({"is_younger_than_listener": True}, "failures", 30, "may crash"),
        ({"is_younger_than_listener": True, "limit": 8}, "failures", 8, "may crash"),
        ({}, "returns", 19, "soon delete"),
        ({"limit": 49}, "returns", 48, "soon delete"),
        ({"limit": 9, "returns": 9, "own_losses": 9}, "failures", 9, "soon delete"),
    ],
)
def test_message_is_dead_lettered_exactly_at_its_limit(case, count, limit, reason):
    assert judge_with(**case, **{count: limit - 1}).dead_letter_reason is None
    assert reason in judge_with(**case, **{count: limit}).dead_letter_reason


@pytest.mark.parametrize("count", ["failures", "returns"])
def test_read_ahead_halves_with_each_redelivery(count):
    assert [judge_with(**{count: number}).max_held for number in range(9)] == [UNLIMITED, 64, 32, 16, 8, 4, 2, 1, 1]


def test_group_is_taken_singly_after_two_returns():
    assert [judge_with(returns=number, is_grouped=True).max_held for number in (1, 2)] == [64, 1]
    assert [judge_with(19, returns=number, is_grouped=True).max_held for number in (2, 3)] == [32, 1]


def test_read_ahead_shrinks_later_where_only_order_is_at_stake():
    assert [judge_with(failures=number, favours_order=True).max_held for number in (2, 3)] == [UNLIMITED, 16]


@pytest.mark.parametrize(
    ("max_deliveries", "failures", "stops"), [(DEFAULT_MAX_DELIVERIES, 2, 2), (19, 3, 10), (4, 2, 2), (1, 2, 2)]
)
def test_order_may_use_two_returns_or_half_of_a_chosen_limit(max_deliveries, failures, stops):
    policy = RetryPolicy(5, max_deliveries, 1, 60)
    assert count_spare_returns(failures, failures, policy) == 0
    assert count_spare_returns(0, stops, policy) == 0


@pytest.mark.parametrize(("count", "reason"), [("stalls", "heartbeats"), ("timeouts", "consumer timeout")])
def test_what_the_listener_has_seen_itself_is_never_in_doubt(count, reason):
    assert judge_with(known={count: 7}, is_younger_than_listener=True).dead_letter_reason is None
    assert reason in judge_with(known={count: 8}, is_younger_than_listener=True).dead_letter_reason
