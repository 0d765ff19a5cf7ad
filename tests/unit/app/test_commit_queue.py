import itertools
import math
from types import SimpleNamespace

import pytest

from jmsish import Queue
from jmsish.app.commit_queue import CommitQueue, Ticket
from jmsish.app.policy import Progress

OUT = Queue("out")


@pytest.fixture
def queue():
    return CommitQueue(concurrency=2, timeout=10)


def add(queue, count=1, target=OUT, delivery_count=1, **progress):
    parts = {"message": SimpleNamespace(delivery_count=delivery_count), "unsent": [SimpleNamespace(destination=target)]}
    tickets = [Ticket(SimpleNamespace(progress=Progress(), **parts)) for _ in range(count)]
    for ticket in tickets:
        vars(ticket.job.progress).update(progress)
        assert queue.add(ticket)
    return tickets


def test_batch_is_all_that_has_been_added_since_the_last(queue):
    first = add(queue, 2)
    assert queue.take(0) == first
    second = add(queue, 3)
    assert (queue.take(0), queue.take(0), queue.tickets) == (second, [], first + second)


def test_is_full_until_tickets_are_removed(queue):
    tickets = add(queue, 3)
    assert not queue.is_full
    add(queue)
    queue.take(0)
    assert queue.is_full
    queue.remove(tickets[:1])
    assert not queue.is_full


def test_tickets_beyond_the_limit_are_admitted_once_when_there_is_room(queue):
    *within, finished, waiting = add(queue, 6)
    assert queue.remove([finished, within[0]]) == []
    assert queue.remove([within[1]]) == [waiting]
    assert queue.remove([within[2]]) == []


def test_closed_queue_takes_nothing(queue):
    [ticket] = add(CommitQueue(1, 1))
    queue.close()
    assert not queue.add(ticket) and queue.tickets == []


def test_repeats_admit_no_newcomer_and_take_turns_with_new_batches(queue):
    a, b, c, d = add(queue, 4)
    queue.set_apart(queue.take(0), [b, c])
    new = add(queue, 2)
    assert [queue.take(0) for _ in range(5)] == [[a, d], new, [b], [c], []]


def test_message_from_a_refused_commit_goes_alone(queue):
    a, b = add(queue, 2, goes_alone=True)
    new = add(queue, 2)
    assert [queue.take(0) for _ in range(3)] == [[a], new, [b]]


def test_bisect(queue):
    a, b, c = add(queue, 3)
    queue.bisect(queue.take(0))
    assert [queue.take(0) for _ in range(3)] == [[a], [b, c], []]


def test_postponed_message_goes_first_when_it_is_due_and_fails_at_the_timeout(queue):
    [ticket] = add(queue)
    queue.take(0)
    assert queue.postpone(ticket, OUT, 0) and queue.take(0) == []
    new = add(queue)
    assert (queue.take(queue.retry_at), queue.retry_at) == ([ticket, *new], math.inf)
    assert queue.postpone(ticket, OUT, 9) and queue.retry_at == 9.1
    assert queue.take(10) == [ticket] and not queue.postpone(ticket, OUT, 10)


@pytest.mark.parametrize(("target", "goes_on_waiting"), [(OUT, True), (Queue("other"), False)])
def test_timeout_starts_again_when_the_destination_takes_another_message(queue, target, goes_on_waiting):
    [ticket] = add(queue)
    assert queue.take(0) == [ticket] and queue.postpone(ticket, OUT, 0)
    queue.on_commit(add(queue, target=target))
    assert queue.postpone(ticket, OUT, 10) == goes_on_waiting


def test_third_delivery_goes_alone_since_another_process_may_have_had_it_refused(queue):
    second, third = add(queue, 2, delivery_count=2), add(queue, 2, delivery_count=3)
    assert [queue.take(0) for _ in range(3)] == [third[:1], second, third[1:]]


def test_timeout_does_not_start_again_during_a_stop(queue):
    [ticket] = add(queue)
    assert queue.take(0) == [ticket] and queue.postpone(ticket, OUT, 0)
    queue.is_stopping = True
    queue.on_commit(add(queue))
    assert not queue.postpone(ticket, OUT, 10)


def test_paused_message_waits_in_line_like_any_other(queue):
    assert queue.postpone(*add(queue, pauses=1), OUT, 0)


def test_stop_does_not_wait_again_for_a_message_that_has_paused_at_a_full_queue(queue):
    [ticket] = add(queue)
    assert queue.postpone(ticket, OUT, 0)
    assert not queue.postpone(ticket, OUT, 10)
    next_try = Ticket(ticket.job)
    assert queue.postpone(next_try, OUT, 11)
    queue.is_stopping = True
    assert not queue.postpone(next_try, OUT, 11)


def test_stop_waits_for_a_message_that_has_paused_for_another_reason(queue):
    queue.is_stopping = True
    assert queue.postpone(*add(queue, pauses=1), OUT, 0)


def test_newcomer_never_takes_the_credit_of_a_postponed_message(queue):
    first, second = add(queue, 2)
    queue.take(0)
    assert queue.postpone(second, OUT, 0) and queue.postpone(first, OUT, 0)
    new = add(queue)
    assert queue.take(0) == [first, second, *new]


def run_stalled(queue, seconds, short_probe_cost=0.1):
    """Play a destination that confirms nothing. Return the start, the length and the ticket of each try."""
    now, tries = 0.0, []
    while now < seconds:
        batch = queue.take(now)
        for ticket in batch:
            if not queue.must_wait(ticket, OUT):
                waited = queue.choose_confirm_seconds([ticket])
                tries.append((now, waited, ticket))
                started_at, now = now, now + max(waited, short_probe_cost)
                queue.on_unconfirmed(ticket, OUT, started_at, now)
            ticket.blocked_at = None
            assert queue.postpone(ticket, OUT, now)
        now = now if batch else now + 0.1
    return tries


def test_long_probes_double_and_take_turns_among_the_messages(queue):
    first, second = add(queue, 2)
    long_probes = [(waited, ticket) for _, waited, ticket in run_stalled(queue, 300) if waited > 0.1]
    assert [waited for waited, _ in long_probes] == [0.6, 1.2, 2.4, 4.8, 9.6, 10, 10]
    assert [ticket for _, ticket in long_probes[:4]] == [first, first, second, first]


def test_end_of_a_long_stall_is_noticed_within_about_a_second(queue):
    add(queue, 3)
    tries = run_stalled(queue, 300)
    assert max(later[0] - earlier[0] - earlier[1] for earlier, later in itertools.pairwise(tries)) < 1.3


@pytest.mark.parametrize("short_probe_cost", [0.1, 0.5])
def test_probes_leave_most_of_the_time_to_other_messages(queue, short_probe_cost):
    add(queue, 3)
    assert sum(max(waited, short_probe_cost) for _, waited, _ in run_stalled(queue, 300, short_probe_cost)) < 75


def test_commit_ends_the_stall_of_its_own_destination_only(queue):
    [ticket] = add(queue)
    queue.on_unconfirmed(ticket, OUT, 0, 0.6)
    queue.on_commit(add(queue, target=Queue("other")))
    assert queue.must_wait(ticket, OUT) and not queue.must_wait(ticket, Queue("other"))
    queue.on_commit(add(queue))
    assert not queue.must_wait(ticket, OUT)
