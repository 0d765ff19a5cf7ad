"""A second relay acts between two steps of the first."""

import threading
import time

import pytest

from jmsish.codec.states import ACCEPTED
from jmsish.contrib.relay import lease, loop
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.outbox.scripted_broker import ScriptedBroker
from tests.support.scenarios.outbox.relay_scenarios import intercept

pytestmark = pytest.mark.safety

PATIENT = {"lease": 600, "timeout": 2 * TIMEOUT}
"""The options of a relay that nothing but the test interrupts."""
EAGER = {"lease": 0.2}
"""The options of a standby that soon notices a free lease."""


def is_stopping(relay):
    return relay.health.problem == "not running"


def read_lease_end(project):
    return project.sql("SELECT lease_until FROM jmsish_state")[0]


def before_last_wait(relay, action):
    """Call a function when a stopping relay begins to wait for the outcomes of its sends."""
    finish = relay._loop._sender.finish
    relay._loop._sender.finish = lambda: (action(), finish())


@pytest.fixture
def skipped(monkeypatch):
    """A list of the seconds by which the relays' clock has jumped ahead."""
    jumps = []
    for module in (lease, loop):
        monkeypatch.setattr(module, "monotonic", lambda: time.monotonic() + sum(jumps))
    return jumps


def stop_and_hand_over(project, relay):
    """Stop a relay. Right after it has released its lease, the standby empties the outbox."""
    release = relay._loop._lease.release

    def release_and_wait(database):
        release(database)
        project.send("orders", "from the standby")
        wait_for(lambda: project.waiting == 0)

    relay._loop._lease.release = release_and_wait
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


def test_stop_awaits_the_outcomes_before_the_standby_can_read_their_rows(project):
    project.send("orders", "a")
    with ScriptedBroker(lambda send: ACCEPTED if len(broker.received) > 1 else None) as broker:
        relay = project.relay(broker.url, order="group", profile="solace", **PATIENT)
        with relay, project.relay(broker.url, profile="solace", **EAGER):
            wait_for(lambda: broker.unconfirmed and relay._loop._sender._slice is None)
            before_last_wait(relay, broker.confirm)
            stop_and_hand_over(project, relay)
    assert broker.received == ["a", "from the standby"]


def test_lease_is_kept_while_a_stop_awaits_the_outcomes(project, broker, monkeypatch):
    now = [time.monotonic() + 1e6]  # it stands still, and is so far ahead that the passes renew only once
    monkeypatch.setattr(lease, "monotonic", lambda: now[0])
    renewals = []

    def let_half_of_the_lease_pass():
        end = read_lease_end(project)
        now[0] += 0.1
        renewals.append(wait_for(lambda: read_lease_end(project) > end))

    with project.relay(broker.url, lease=0.2, timeout=2 * TIMEOUT) as relay:
        before_last_wait(relay, let_half_of_the_lease_pass)
    assert renewals == [True]


def test_relay_sends_nothing_once_its_renewal_has_found_another_owner(project, broker, skipped):
    is_taken, has_noticed = threading.Event(), threading.Event()

    def take(original, *arguments):
        if not is_taken.is_set():
            return original(*arguments)
        if not has_noticed.is_set():
            project.send("orders", "for the other relay")
            has_noticed.set()
        return False

    with intercept(project.relay(broker.url, **PATIENT), "take_lease", take):
        is_taken.set()
        skipped.append(PATIENT["lease"] / 2)
        assert has_noticed.wait(TIMEOUT)
    assert project.waiting == 1


def test_relay_sends_nothing_on_a_lease_that_has_ended_before_the_answer_arrived(project, broker, skipped):
    def answer_late(original, *arguments):
        if skipped:  # another relay has the lease by now
            return False
        is_owned = original(*arguments)
        skipped.append(2 * PATIENT["lease"])
        return is_owned

    project.send("orders", "for the other relay")
    with intercept(project.relay(broker.url, **PATIENT), "take_lease", answer_late):
        pass
    assert project.waiting == 1


def test_relay_without_a_broker_leaves_the_lease_to_the_others(project):
    with project.relay("vm://missing", **PATIENT):
        assert read_lease_end(project) == 0
