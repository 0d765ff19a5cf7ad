"""Each row of the table of a supervised process's states, on a clock that the test advances."""

import math

import pytest

from jmsish.cli.workers import supervisor
from jmsish.cli.workers.lifecycle import Exit, Remedy, RestartPolicy, Watchdog
from jmsish.cli.workers.reports import Activity, Call, ExitCause, ProcessFailure, Status

WARN, STOP, KILL = Remedy.WARN, Remedy.STOP, Remedy.KILL
TICK = 0.25


def follow(report, *, activity=lambda now: Activity(), stop_at=None, last_load=0.0, seconds=400):
    """Return the verdicts by their time. ``report(now)`` returns what the process sends then, or None."""
    watchdog, verdicts = Watchdog(0.0, last_load), {}
    for now in (tick * TICK for tick in range(int(seconds / TICK))):
        if now == stop_at:
            watchdog.record_stop_request(now)
        if verdict := watchdog.check(report(now), activity(now), now):
            verdicts[now] = verdict
    return verdicts


def actions(*arguments, **options):
    return {now: verdict.remedy for now, verdict in follow(*arguments, **options).items()}


def handler(now, limit=math.inf, *, ends=math.inf, is_coroutine=False):
    """Return the calls of a handler that starts at 0."""
    return [Call(f"limit {limit}", limit, max(now - limit, 0), is_coroutine, "its stack")] if now < ends else []


def silent(now):
    return Status() if now == 0 else None


class TestLoading:
    def test_slow_load_is_logged_and_never_killed(self):
        assert actions(lambda now: None) == {30: WARN}

    def test_replacement_gets_the_time_that_its_predecessor_took(self):
        assert actions(lambda now: None, last_load=100) == {130: WARN}

    def test_slow_load_is_unresponsive_until_it_ends(self):
        watchdog = Watchdog(0.0)
        watchdog.check(None, Activity(), 30)
        assert not watchdog.is_responsive
        watchdog.check(Status(), Activity(), 40)
        assert (watchdog.is_responsive, watchdog.load_time) == (True, 40)

    def test_stop_kills_a_load_that_does_not_end(self):
        assert actions(lambda now: None, stop_at=2) == {7: KILL}

    def test_stop_spares_a_load_that_ends_in_time(self):
        assert actions(lambda now: Status() if now > 6 else None, stop_at=2) == {}


class TestRunning:
    def test_handler_without_a_limit_may_run_for_ever(self):
        assert actions(lambda now: Status(handler(now)), stop_at=1) == {}

    def test_handler_within_its_limit_is_left_alone(self):
        assert actions(lambda now: Status(handler(now, 60, ends=60))) == {}

    def test_cancelled_coroutine_may_clean_up(self):
        assert actions(lambda now: Status(handler(now, 1, ends=6, is_coroutine=True))) == {}


class TestOverdue:
    def test_handler_that_returns_within_the_grace_only_stops_the_process(self):
        assert actions(lambda now: Status(handler(now, 2, ends=12))) == {2.25: STOP}

    @pytest.mark.parametrize(("limit", "killed_at"), [(1, 11), (10, 20), (60, 120)])
    def test_grace_is_as_long_as_the_limit_and_at_least_ten_seconds(self, limit, killed_at):
        verdicts = follow(lambda now: Status(handler(now, limit)))
        assert [each.remedy for each in verdicts.values()] == [STOP, KILL]
        assert killed_at <= max(verdicts) <= killed_at + 1
        assert verdicts[max(verdicts)].stack == "its stack"

    def test_coroutine_that_survives_its_cancellation_is_killed(self):
        assert actions(lambda now: Status(handler(now, 1, is_coroutine=True))) == {6.25: STOP, 11.75: KILL}

    def test_stopping_command_kills_a_stuck_process_too(self):
        assert actions(lambda now: Status(handler(now, 1)), stop_at=0.5) == {11.75: KILL}


class TestStuck:
    def test_handler_without_a_limit_postpones_the_kill(self):
        verdicts = follow(lambda now: Status(handler(now, 1) + handler(now, ends=300)))
        assert {now: each.remedy for now, each in verdicts.items()} == {1.25: STOP, 11: WARN, 300.75: KILL}
        assert "postponed until limit inf, which has no time_limit, has finished" in verdicts[11].reason

    def test_handler_with_a_longer_limit_gets_its_own_grace(self):
        assert actions(lambda now: Status(handler(now, 1) + handler(now, 50))) == {1.25: STOP, 11: WARN, 100.75: KILL}

    def test_kill_waits_for_the_commits_of_other_messages(self):
        assert actions(lambda now: Status(handler(now, 1), is_committing=now <= 20)) == {1.25: STOP, 21: KILL}

    def test_commit_that_hangs_delays_the_kill_by_thirty_seconds(self):
        assert actions(lambda now: Status(handler(now, 1), is_committing=True)) == {1.25: STOP, 40.75: KILL}

    def test_old_report_of_a_stuck_handler_kills_no_handler_that_may_have_started_since(self):
        def report(now):
            return Status(handler(now, 1)) if now in (0, 11) else None

        assert actions(report, activity=lambda now: Activity(math.inf)) == {11: STOP, 41: WARN}


class TestSilent:
    def test_handler_without_a_limit_is_logged_and_never_killed(self):
        assert actions(silent, activity=lambda now: Activity(math.inf), stop_at=1) == {30: WARN}

    @pytest.mark.parametrize(("limit", "expected"), [(1, {11: KILL}), (60, {30: WARN, 120: KILL})])
    def test_handler_with_a_limit_is_killed_after_its_grace(self, limit, expected):
        assert actions(silent, activity=lambda now: Activity(limit)) == expected

    def test_process_without_a_running_handler_is_killed_after_a_minute(self):
        assert actions(silent) == {30: WARN, 60: KILL}

    def test_handlers_that_keep_ending_are_a_sign_of_life(self):
        assert actions(silent, activity=lambda now: Activity(1, changes=now // 5)) == {30: WARN}

    def test_each_silence_is_logged(self):
        verdicts = actions(lambda now: Status() if now % 50 == 0 else None, seconds=100)
        assert verdicts == {30: WARN, 80: WARN}

    def test_suspension_of_the_supervisor_is_no_silence(self, monkeypatch):
        times = iter([0, 3600])
        with monkeypatch.context() as patch:
            patch.setattr(supervisor.time, "monotonic", lambda: next(times))
            clock = supervisor.RunningTime()
            clock.tick()
        assert clock.now == 1


class TestExiting:
    def test_process_that_does_not_exit_is_killed(self):
        assert actions(lambda now: Status(has_stopped=now > 100)) == {130: KILL}

    def test_process_that_hangs_after_its_last_report_is_killed(self):
        assert actions(lambda now: Status(has_stopped=True) if now == 0 else None, seconds=40)[30.25] is KILL

    def test_handler_of_a_worker_in_another_thread_finishes_first(self):
        assert actions(lambda now: Status(handler(now, ends=100.25), has_stopped=True)) == {130: KILL}


CRASH = Exit(-9)
CANNOT_LOAD = Exit(1, has_loaded=False, failure=ProcessFailure("no database"))


class TestRestart:
    def test_delay_doubles_up_to_thirty_seconds(self):
        policy = RestartPolicy()
        assert [policy.decide(CRASH) for _ in range(9)] == [0.25, 0.5, 1, 2, 4, 8, 16, 30, 30]

    @pytest.mark.parametrize(
        "end", [Exit(-9, has_committed=True), Exit(-9, lifetime=30), Exit(-9, kill_reason="is stuck")]
    )
    def test_replacement_starts_at_once_and_the_delay_is_reset(self, end):
        policy = RestartPolicy()
        assert [policy.decide(each) for each in (CRASH, CRASH, end, CRASH)] == [0.25, 0.5, 0, 0.25]

    def test_crash_after_loading_is_replaced(self):
        assert RestartPolicy().decide(Exit(1)) == 0.25

    def test_clean_exit_without_progress_is_no_error_but_is_delayed(self):
        assert Exit(0).is_clean
        assert RestartPolicy().decide(Exit(0)) == 0.25

    def test_first_load_that_fails_ends_the_command(self):
        assert RestartPolicy().decide(CANNOT_LOAD) == CANNOT_LOAD.failure

    def test_first_load_that_fails_without_a_report_ends_the_command(self):
        assert "cannot start a process" in RestartPolicy().decide(Exit(1, has_loaded=False)).text

    def test_later_load_that_fails_is_retried(self):
        policy = RestartPolicy()
        assert [policy.decide(each) for each in (CRASH, CANNOT_LOAD, Exit(1, has_loaded=False))] == [0.25, 0.5, 1]

    @pytest.mark.parametrize("cause", [ExitCause.USAGE, ExitCause.CONFIGURATION])
    def test_mistake_ends_the_command_at_any_time(self, cause):
        failure = ProcessFailure("wrong password", cause)
        assert RestartPolicy().decide(Exit(1, has_committed=True, failure=failure)) == failure
