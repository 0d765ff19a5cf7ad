"""The batch size and the prefetch."""

import pytest

from jmsish.app.batching import MAX_AUTOMATIC_BATCH, BatchSizer, limit_held_redeliveries
from jmsish.app.history import UNLIMITED, History
from jmsish.app.listener_state import ListenerState
from jmsish.app.routing import Flow


def grow(batch, seconds_per_message, commit_seconds):
    for _ in range(12):
        batch.adapt(batch.size, batch.size * seconds_per_message, commit_seconds, has_backlog=True)
    return batch.size


@pytest.mark.parametrize(
    ("seconds_per_message", "commit_seconds", "size"),
    [(1e-5, 0.02, MAX_AUTOMATIC_BATCH), (2**-8, 2**-6, 8), (0.05, 0.02, 1), (0.15, 10, 1)],
)
def test_automatic_batch_grows_only_for_fast_handlers(seconds_per_message, commit_seconds, size):
    batch = BatchSizer(Flow(1, "auto", None), ListenerState(1), transacted=True, max_prefetch=None)
    assert grow(batch, seconds_per_message, commit_seconds) == batch.prefetch == size
    batch.on_trouble(size)
    assert batch.size == batch.prefetch == 1


@pytest.mark.parametrize(("prefetch", "broker_limit", "expected"), [(5, None, 5), (None, 0, 0), (5, 0, 5)])
def test_prefetch_follows_the_listener_and_then_the_broker(prefetch, broker_limit, expected):
    batch = BatchSizer(Flow(1, "auto", prefetch), ListenerState(1), transacted=True, max_prefetch=broker_limit)
    grow(batch, 1e-5, 0.02)
    assert batch.prefetch == expected


@pytest.mark.parametrize("batch_size", [100, "auto"])
def test_blocked_batch_shrinks_for_a_while(batch_size):
    state = ListenerState(1)
    batch = BatchSizer(Flow(1, batch_size, None), state, transacted=True, max_prefetch=None)

    def size_at(now):
        batch.begin(now)
        return grow(batch, 1e-5, 0.02) if batch.is_automatic else batch.size

    state.halve_batch(16, now=0)
    assert size_at(10) == 8
    assert size_at(3600) == (100 if batch_size == 100 else MAX_AUTOMATIC_BATCH)


def begin(flow, transacted=True):
    batch = BatchSizer(flow, ListenerState(1), transacted, max_prefetch=None)
    batch.begin(0)
    return batch


def test_units_divide_the_limit_on_redeliveries_until_a_new_message_arrives():
    batch = begin(Flow(4, 1, 100))
    assert [batch.on_message(max_held, 1) for max_held in (64, 1, UNLIMITED)] == [15, 0, 100]


@pytest.mark.parametrize(
    ("transacted", "is_grouped", "prefetch"), [(True, False, 0), (True, True, 1), (False, False, 1)]
)
def test_unit_reserves_no_message_that_another_could_take(transacted, is_grouped, prefetch):
    assert begin(Flow(2, 1, None), transacted).on_commit(0, 0, False, is_grouped) == prefetch


def test_batch_grows_only_after_one_without_trouble():
    batch = begin(Flow(1, "auto", None))
    batch.on_message(UNLIMITED, 1)
    assert batch.on_trouble(0) == 0
    assert batch.on_commit(0, 0.01, has_backlog=True, is_grouped=False) == 1
    batch.begin(1)
    batch.on_message(UNLIMITED, 1)
    assert batch.on_commit(1, 1.01, has_backlog=True, is_grouped=False) == 2


@pytest.mark.parametrize(
    ("history", "limits"),
    [(History(max_held=16), [16, 16]), (History(max_held=1), [1, 4]), (History(is_suspect=True), [1, 4])],
)
def test_shared_consumer_keeps_room_beside_an_ungrouped_redelivery(history, limits):
    assert [limit_held_redeliveries(history, is_grouped) for is_grouped in (True, False)] == limits
