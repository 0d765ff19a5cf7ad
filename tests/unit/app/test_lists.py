from functools import partial
from types import SimpleNamespace

from jmsish.app.history import FIRST_DELIVERY, History
from jmsish.app.lists import ListPlan

pause = partial(ListPlan.on_pause, has_retry_after=False)
pause_with_retry_after = partial(ListPlan.on_pause, has_retry_after=True)


def create_job(name, size=1, history=FIRST_DELIVERY):
    return SimpleNamespace(name=name, history=history, delivery=SimpleNamespace(payload=bytes(size)))


def create_plan(names, size=10):
    plan = ListPlan(size, None, 0)
    for name in names:
        plan.add(create_job(name))
    return plan


def play(plan, guilty="", step=ListPlan.halve, expired=""):
    """Return the parts in the order in which they are tried."""
    tried = []
    while part := plan.take_next(lambda job: job.name in expired and bool(tried)):
        tried.append("".join(job.name for job in part.jobs))
        if len(part.jobs) > 1 and set(tried[-1]) & set(guilty):
            step(plan, part)
    return " ".join(tried)


def test_room_ends_at_the_size():
    assert [create_plan("abc"[:count], size=3).room for count in range(4)] == [3, 2, 1, 0]


def test_room_ends_with_the_message_that_reaches_the_byte_limit():
    plan, rooms = ListPlan(10, 100, 0), []
    for size in (50, 49, 1):
        plan.add(create_job("a", size))
        rooms.append(plan.room)
    assert rooms == [9, 8, 0]


def test_redelivery_ends_the_list_and_is_no_part_of_it():
    plan = create_plan("ab")
    plan.add(redelivery := create_job("c", history=History()))
    assert (plan.room, plan.redelivery, play(plan)) == (0, redelivery, "ab")


def test_halves_are_tried_in_order():
    assert play(create_plan("abcdefg"), guilty="bg") == "abcdefg abc a bc b c defg de fg f g"


def test_outage_sets_only_the_first_message_apart():
    assert play(create_plan("abcde"), guilty="a", step=pause) == "abcde a bcde"


def test_later_pauses_halve():
    assert play(create_plan("abcde"), guilty="e", step=pause) == "abcde a bcde bc de d e"


def test_retry_after_repeats_a_part_until_the_halving_begins():
    tried = play(create_plan("abcde"), guilty="e", step=pause_with_retry_after)
    assert tried == 4 * "abcde " + "a " + 4 * "bcde " + "bc de d e"


def test_part_that_has_wholly_expired_is_passed_over():
    assert play(create_plan("abcd"), guilty="a", expired="abd") == "abcd c"
