"""The delays that follow a sequence of failures."""

import pytest

from jmsish.client.listener_backoff import Streak
from jmsish.client.redelivery import with_delivery_count
from jmsish.codec import encode
from jmsish.types import Symbol

ANNOTATIONS = b"\x00\x53\x72"
VALUE = b"\x00\x53\x77"


def list_delays(failures):
    """Return the milliseconds after each failure. `a2` is the second delivery of the message `a`."""
    streak = Streak()
    delays = []
    for index, failure in enumerate(failures.split()):
        payload = ANNOTATIONS + encode({Symbol("x-changing"): index}) + VALUE + encode(failure[0])
        delays.append(round(1000 * streak.add_failure(with_delivery_count(payload, int(failure[1:]) - 1))))
    return delays


def test_delay_doubles_up_to_five_seconds():
    delays = list_delays(" ".join(f"a{number}" for number in range(1, 15)))
    assert delays == [0, 0, 0, 10, 20, 40, 80, 160, 320, 640, 1280, 2560, 5000, 5000]


@pytest.mark.parametrize(
    ("failures", "delays"),
    [
        pytest.param("a1 a2 a3 a4 a5 b1 b2 b3 b4", [0, 0, 0, 10, 20, 0, 0, 0, 10], id="another message"),
        pytest.param("a3 a4 a5 b1 b2 b3 b4", [0, 10, 20, 0, 0, 0, 10], id="after a restart"),
        pytest.param("a1 a2 a3 a1 a2 a3", [0] * 6, id="equal messages"),
        pytest.param("a1 b1 c1 a2 b2 c2 a3 b3 c3", [0] * 9, id="a redelivery delay"),
        pytest.param("a1 a1 a1 a1 a1", [0, 0, 0, 10, 20], id="no delivery count"),
        pytest.param("a1 b1 a1 b1 a1", [0, 0, 0, 0, 10], id="two without a count"),
        pytest.param("a1 b3 a4 b6 c1 c4", [0, 0, 10, 20, 0, 20], id="a competitor fails too"),
        pytest.param("a2 a3 a4 a5 a6 b2 b3 b4 b5", [0, 0, 10, 20, 40, 0, 0, 20, 40], id="after a reconnect"),
    ],
)
def test_delays(failures, delays):
    assert list_delays(failures) == delays
