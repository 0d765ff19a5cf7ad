"""A second relay acts between two steps of the first."""

import threading

import pytest

from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.scenarios.outbox.relay_scenarios import intercept

pytestmark = pytest.mark.safety

PATIENT = {"lease": 600, "timeout": 2 * TIMEOUT}
"""The options of a relay that nothing but the test interrupts."""
EAGER = {"lease": 0.2}
"""The options of a standby that soon notices a free lease."""


def is_stopping(relay):
    return relay.health.problem == "not running"


def stop_and_hand_over(project, relay):
    """Stop a relay. Right after it has released its lease, the standby empties the outbox."""
    lease = relay._loop._lease
    release = lease.release

    def release_and_wait(database):
        release(database)
        project.send("orders", "from the standby")
        wait_for(lambda: project.waiting == 0)

    lease.release = release_and_wait
    relay.stop()


@pytest.mark.parametrize("order", ["all", "group"])
def test_stop_deletes_the_sent_rows_before_the_standby_can_read_them(project, broker, order):
    is_deleting = threading.Event()

    def fail_at_the_stop(delete, rows):
        if is_deleting.is_set():
            return delete(rows)
        is_deleting.set()
        wait_for(lambda: is_stopping(relay))
        raise OSError("the connection has ended")

    relay = project.relay(broker.url, order=order, **PATIENT)
    project.send("orders", "a")
    with intercept(relay, "delete_rows", fail_at_the_stop), project.relay(broker.url, **EAGER):
        assert is_deleting.wait(TIMEOUT)
        stop_and_hand_over(project, relay)
    assert take_bodies(broker.url, "orders", 2) == ["a", "from the standby"]
