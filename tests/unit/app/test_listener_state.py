"""What a listener knows across subscriptions, without a broker or threads."""

import pytest

from jmsish.app.listener_state import MAX_REMEMBERED, ListenerState
from jmsish.app.policy import Progress


@pytest.fixture
def state():
    return ListenerState(concurrency=3)


def test_only_losses_since_a_time_are_counted(state):
    for now in (10, 20, 20, 30):
        state.record_loss(now)
    assert [state.count_losses(since) for since in (0, 20, 21, 31)] == [4, 3, 1, 0]


def test_progress_is_recalled_only_after_a_loss(state):
    state.record_loss(1)
    state.remember("a", progress := Progress(), state.loss_count)
    assert state.recall("a", True, state.loss_count) is None
    state.record_loss(2)
    assert [state.recall(key, False, state.loss_count) for key in "aab"] == [progress, progress, None]
    state.forget("a", is_confirmed=True)
    assert (state.has_progress, state.recall("a", True, state.loss_count)) == (False, None)


def test_loss_just_before_a_failure_is_remembered_counts(state):
    at_arrival = state.loss_count
    state.record_loss(1)
    state.remember("a", progress := Progress(), at_arrival)
    assert state.recall("a", True, state.loss_count) is progress


def test_unconfirmed_acknowledgement_keeps_the_progress_for_a_redelivery_only(state):
    state.remember("a", progress := Progress(), 0)
    state.forget("a", is_confirmed=False)
    assert (state.has_progress, state.recall("a", True, state.loss_count)) == (False, None)
    state.record_loss(1)
    assert (state.recall("a", False, state.loss_count), state.recall("a", True, state.loss_count)) == (None, progress)


@pytest.mark.parametrize("is_acknowledged", [False, True])
def test_memory_is_bounded_and_keeps_the_latest(state, is_acknowledged):
    for key in (*range(MAX_REMEMBERED), 0, "new"):
        state.remember(key, Progress(), state.loss_count)
        if is_acknowledged:
            state.forget(key, is_confirmed=False)
        state.record_loss(0)
    assert [state.recall(key, True, state.loss_count) is not None for key in (0, 1, 2, "new")] == [
        True,
        False,
        True,
        True,
    ]
    assert state.count_losses(0) == MAX_REMEMBERED


def test_halved_batch_recovers_after_five_minutes(state):
    state.halve_batch(11, now=0)
    assert [state.limit_batch(20, 299), state.limit_batch(3, 299), state.limit_batch(20, 300)] == [5, 3, 20]


def test_only_the_losses_around_a_stall_excuse_nothing(state):
    state.record_loss(10_000)
    state.record_loss(69_990)
    state.record_stall(70_000)
    state.record_loss(70_010)
    state.record_loss(90_000)
    assert (state.count_losses(0), state.loss_count) == (2, 4)


def test_redelivery_after_a_refused_commit_is_recalled_before_the_loss_is_recorded():
    state, progress = ListenerState(2), Progress()
    progress.goes_alone = True
    state.remember("a", progress, state.loss_count)
    assert state.recall("a", True, state.loss_count) is progress
    assert state.recall("a", False, state.loss_count) is None
