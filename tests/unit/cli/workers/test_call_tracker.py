"""What a supervised process records about its handlers, and whom it blames for a MemoryError."""

import math
from dataclasses import dataclass
from time import monotonic

import pytest

import jmsish
from jmsish.app.handlers import Handler
from jmsish.app.signals import StopSignals
from jmsish.cli.workers.calls import CallTracker, OutOfMemory
from jmsish.cli.workers.reports import Activity

HANDLER = Handler(lambda body: None)


@pytest.fixture
def activity():
    return list(Activity())


@pytest.fixture
def tracker(activity):
    return CallTracker(activity)


def create_context(message_id="ID:1", queue="in", limit=None, redelivered=False):
    message = jmsish.TextMessage("")
    message.jms_message_id, message.jms_redelivered = message_id, redelivered
    context = jmsish.ListenerContext(message)
    context.destination, context.deadline = jmsish.Queue(queue), limit and monotonic() + limit
    return context


def call(tracker, context):
    return tracker.around(HANDLER, context, lambda: None)


def fail(tracker, context, error=None):
    """Return the class of the exception that the worker sees."""
    with pytest.raises(BaseException) as caught, call(tracker, context):
        raise error or MemoryError
    return caught.type


def test_shared_memory_has_the_longest_limit_of_the_running_handlers(tracker, activity):
    with call(tracker, create_context(limit=600)):
        with call(tracker, create_context()):
            assert Activity(*activity).longest_limit == math.inf
        assert 500 < Activity(*activity).longest_limit <= 600
    assert Activity(*activity) == (0, 4, 0)


def test_wait_for_the_inbox_is_not_overdue(tracker):
    with call(tracker, context := create_context(limit=-20)):
        assert tracker.list_calls()[0].overdue >= 20
        context._waiting_since = monotonic()
        assert tracker.list_calls()[0].overdue == 0


@pytest.mark.parametrize("message_id", ["ID:1", None])
def test_message_that_fails_in_a_fresh_process_keeps_using_attempts(tracker, message_id):
    context = create_context(message_id)
    assert fail(tracker, context) is MemoryError
    tracker.observe(create_context("ID:2"), None)
    assert fail(tracker, context) is MemoryError
    assert fail(tracker, create_context(message_id and "ID:3")) is OutOfMemory


def test_process_that_has_committed_is_stopped_instead(tracker):
    tracker.observe(create_context(queue="other"), None)
    with StopSignals() as signals:
        assert fail(tracker, create_context()) is OutOfMemory
    assert signals.received


def test_other_listeners_do_not_make_a_returned_message_cost_every_replacement(tracker):
    tracker.observe(create_context(queue="other"), None)
    assert fail(tracker, create_context(redelivered=True)) is MemoryError


def test_wrapped_memory_error_counts_and_other_errors_do_not(tracker):
    tracker.observe(create_context(), None)
    wrapped, cycle = KeyError(), KeyError()
    wrapped.__cause__, cycle.__cause__ = MemoryError(), cycle
    assert fail(tracker, create_context(), wrapped) is OutOfMemory
    assert fail(tracker, create_context(), cycle) is KeyError


def test_dead_letter_for_a_memory_error_outside_the_handler_stops_a_used_process(tracker):
    with StopSignals() as signals:
        tracker.observe(create_context(), MemoryError())
        assert not signals.received
        tracker.observe(create_context(), MemoryError())
        assert signals.received


def test_dead_letter_from_a_caught_memory_error_costs_no_process(tracker):
    tracker.observe(create_context(), None)
    error = jmsish.DeadLetter("the image is too large")
    error.__cause__ = MemoryError()
    with StopSignals() as signals:
        assert fail(tracker, create_context(), error) is jmsish.DeadLetter
        tracker.observe(create_context(), error)
    assert not signals.received


def test_frozen_exception_reaches_the_worker_unchanged(tracker):
    @dataclass(frozen=True)
    class BankDown(Exception):
        pass

    assert fail(tracker, create_context(), BankDown()) is BankDown
    assert tracker.list_calls() == []
