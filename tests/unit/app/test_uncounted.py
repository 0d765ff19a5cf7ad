import pytest

from jmsish.app.uncounted import UncountedMessages

STARTED_AT = 1000
NOW = 2000


def judge(timestamps, size=101, prefetch_bytes=None):
    """Return an "x" for each message that may be a redelivery, and a dot for each other."""
    messages = UncountedMessages(100, 4, prefetch_bytes, STARTED_AT)
    return "".join("x" if messages.on_message(size, timestamp, NOW) else "." for timestamp in timestamps)


def test_small_messages_are_trusted():
    assert judge(range(6), size=100) == "......"


def test_messages_that_were_sent_since_the_start_are_trusted_in_any_order():
    assert judge([NOW] * 5 + [STARTED_AT]) == "......"


@pytest.mark.parametrize(
    "timestamps",
    [range(1, 13), [0] * 12, range(NOW + 1, NOW + 13), [1, 501, 502, 2, 503, 504, 3, 505, 506, 4, 507, 508]],
    ids=["ordinary", "no timestamps", "clock ahead", "two clocks"],
)
def test_only_the_start_of_a_backlog_is_doubted(timestamps):
    assert judge(timestamps) == "xxxx........"


def test_byte_limit_shortens_that_start():
    assert judge(range(6), prefetch_bytes=101) == "xx...."


def test_older_messages_in_the_middle_of_a_backlog_are_doubted():
    assert judge([*range(50, 58), 1, 2, 3, 4, 58, 59]) == "xxxx....xxxx.."
