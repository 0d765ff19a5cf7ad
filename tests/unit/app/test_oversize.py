from jmsish.app.oversize import OversizeBackoff


def meet_again(backoff, after=0):
    now = max(backoff.until, 0) + after
    return backoff.on_oversized_message(now, now)


def test_waits_grow_to_half_an_hour():
    backoff = OversizeBackoff()
    assert [meet_again(backoff) for _ in range(6)] == [5, 25, 125, 625, 1800, 1800]


def test_units_that_meet_the_same_message_share_one_wait():
    backoff = OversizeBackoff()
    assert [backoff.on_oversized_message(0, now) for now in (1, 2, 100)] == [5, None, None]
    assert backoff.until == 6


def test_waits_begin_anew_after_a_quiet_half_hour():
    backoff = OversizeBackoff()
    assert [meet_again(backoff, after) for after in (0, 1799, 1800)] == [5, 25, 5]
