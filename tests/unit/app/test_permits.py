"""When a listener may call its handler."""

import pytest

from jmsish.app.permits import CallPermits, Outage


class Caller:
    wakeups = 0

    def wake(self):
        self.wakeups += 1


def callers(count):
    return [Caller() for _ in range(count)]


@pytest.fixture
def permits():
    return CallPermits(concurrency=3)


def test_group_has_one_call_at_a_time_in_the_order_of_waiting(permits):
    first, second, third, other = callers(4)
    assert [permits.begin_call(each, "a", 0) for each in (first, second, third)] == [True, False, False]
    assert permits.begin_call(other, "b", 0)
    permits.end_call(first, 0)
    assert (second.wakeups, third.wakeups) == (1, 0)
    assert [permits.begin_call(each, "a", 0) for each in (third, second)] == [False, True]


def test_caller_that_leaves_the_line_passes_its_place_on(permits):
    first, second, third = callers(3)
    for each in (first, second, third):
        permits.begin_call(each, "a", 0)
    permits.end_call(first, 0)
    permits.end_call(second, 0)
    assert third.wakeups == 1
    assert permits.begin_call(third, "a", 0)


def test_calls_stay_within_the_concurrency(permits):
    everyone = callers(5)
    assert [permits.begin_call(each, None, 0) for each in everyone[:4]] == [True, True, True, False]
    permits.end_call(everyone[0], 0)
    assert [permits.begin_call(each, None, 0) for each in (everyone[4], everyone[3])] == [False, True]


def report_outage(permits, caller, now, until):
    assert permits.begin_call(caller, None, now)
    permits.end_call(caller, now, Outage(until, "429"))


def test_one_call_tries_after_an_outage_and_then_all_resume(permits):
    paused, second, third = callers(3)
    report_outage(permits, paused, 0, until=20)
    assert not permits.begin_call(paused, None, 19, paused_at=0)
    assert not any(permits.begin_call(each, None, 19) for each in (second, third))
    assert [permits.begin_call(each, None, 20) for each in (paused, second, third)] == [False, True, False]
    permits.end_call(second, 21)
    assert (permits.outage, paused.wakeups, third.wakeups) == (None, 1, 1)
    assert all(permits.begin_call(each, None, 21) for each in (paused, third))


def test_paused_messages_take_turns_at_trying(permits):
    everyone, tried = callers(3), []
    report_outage(permits, everyone[0], 0, until=1)
    for now in range(1, 7):
        for each in everyone:
            permits.begin_call(each, None, now - 0.5, paused_at=0)
        (trial,) = [each for each in everyone if permits.begin_call(each, None, now, paused_at=0)]
        permits.end_call(trial, now, Outage(now + 1, "429"))
        tried.append(trial)
    assert tried == 2 * everyone


def make_trial(permits, line, now, succeeds):
    """Return the caller that gets the next trial. `line` says when the message of each caller has paused."""
    if permits.outage is None:
        report_outage(permits, Caller(), now - 1, until=now)
    for caller, paused_at in line.items():
        permits.begin_call(caller, None, now - 0.5, paused_at)
    (trial,) = [caller for caller, paused_at in line.items() if permits.begin_call(caller, None, now, paused_at)]
    for caller in line.keys() - {trial}:
        permits.end_call(caller, now)
    permits.end_call(trial, now, None if succeeds else Outage(now + 1, "429"))
    return trial


@pytest.mark.parametrize("failures", [0, 1, 4])
def test_longest_pause_gets_the_trial_that_a_rate_limit_lets_through(permits, failures):
    recent, new, oldest = callers(3)
    line = {recent: -1, new: None, oldest: -2}
    outcomes = 2 * [*[False] * failures, True]
    trials = [make_trial(permits, line, now, succeeds) for now, succeeds in enumerate(outcomes)]
    assert trials == [*[new] * (len(outcomes) - 1), oldest]


def test_message_that_always_asks_for_a_wait_gets_a_third_of_the_trials(permits):
    banned, new = callers(2)
    outcomes = 3 * [True, False, True]
    trials = [make_trial(permits, {banned: -1, new: None}, now, succeeds) for now, succeeds in enumerate(outcomes)]
    assert trials == 3 * [new, banned, new]


def test_call_from_before_an_outage_can_extend_it_but_not_end_or_shorten_it(permits):
    succeeds, shortens, extends, trial = callers(4)
    for each in (succeeds, shortens):
        permits.begin_call(each, None, 0)
    report_outage(permits, trial, 0, until=20)
    permits.end_call(succeeds, 1)
    permits.end_call(shortens, 1, Outage(5, "429"))
    assert permits.outage.until == 20

    permits = CallPermits(3)
    permits.begin_call(extends, None, 0)
    report_outage(permits, trial, 0, until=20)
    assert permits.begin_call(trial, None, 20)
    permits.end_call(extends, 21, Outage(50, "429"))
    permits.end_call(trial, 22)
    assert permits.outage.until == 50
