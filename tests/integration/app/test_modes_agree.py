"""A listener's mode changes its speed, but not what becomes of its messages.

A sample of the cases runs by default. `tox -e accounting` runs all of them, by setting `JMSISH_MODES=all`.
"""

import itertools
import os
import random
from collections.abc import Callable
from typing import NamedTuple

import pytest
from sqlalchemy import create_engine, text

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.testing import Harness, VirtualClock

BODIES = [f"{number:02}" for number in range(24)]
GUILTY = "21"
GROUPS = 3
TROUBLE_SECONDS = 2
QUEUES = {"orders": {}, "orders.dead": {}, "audit": {"max_messages": 1, "overflow": "reject"}}


class Call(NamedTuple):
    bodies: list[str]
    time: float
    earlier_successes: int


class Fault(NamedTuple):
    error: Callable[[], Exception] | None
    """What the handler raises."""
    strikes: Callable[[Call], bool]
    seconds: float
    """The time by which every message must be finished."""
    seconds_per_call: float = 0
    """Further time for each call that the mode needs when nothing fails."""
    max_pause: float | None = None
    dead: tuple[str, ...] = ()


def on_guilty(call):
    return GUILTY in call.bodies


def at_first(call):
    return call.time < TROUBLE_SECONDS


def on_guilty_at_first(call):
    return on_guilty(call) and at_first(call)


def above_one_call_a_second(call):
    return call.time < call.earlier_successes


REPORTING = "list with context.fail"
MODES = {
    "single": {},
    "concurrent": {"concurrency": 3},
    "automatic batch": {"batch_size": "auto"},
    "shared commit": {"concurrency": 3, "batch_size": "shared"},
    "list": {"list_size": 12},
    REPORTING: {"list_size": 12},
}
FAULTS = {
    "bad message": Fault(KeyError, on_guilty, 3, dead=(GUILTY,)),
    "outage": Fault(jmsish.DependencyDown, at_first, 3),
    "outage for one message": Fault(jmsish.DependencyDown, on_guilty, 8, max_pause=3, dead=(GUILTY,)),
    "rate limit": Fault(lambda: jmsish.DependencyDown(retry_after=1), above_one_call_a_second, 0, seconds_per_call=1),
    "refused send": Fault(None, lambda call: False, 4),
    "stop": Fault(KeyError, on_guilty_at_first, TROUBLE_SECONDS),
}
# The emulation of IBM MQ allows too few sessions for any worker.
BROKERS = [None, "artemis", "activemq", "rabbitmq", "rabbitmq-3", "broker-j", "qpidd", "servicebus", "solace"]
# These spread a group over the consumers of a listener's units, as the guide to ordering warns.
SPREADS_GROUPS = ("servicebus",)


def list_cases():
    """Return every mode with every fault: in all surroundings, or in one with the inbox and one without."""
    choose = random.Random(0)
    surroundings = list(itertools.product(("ungrouped", "grouped"), BROKERS))
    count = len(surroundings) if os.environ.get("JMSISH_MODES") == "all" else 1
    cases = itertools.product(MODES, FAULTS, ("plain", "inbox"))
    # The inbox refuses `context.fail`.
    cases = [(mode, fault, storage) for mode, fault, storage in cases if (mode, storage) != (REPORTING, "inbox")]
    return [(*case, *each) for case in cases for each in choose.sample(surroundings, count)]


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with engine.begin() as db:
        db.execute(text("CREATE TABLE stored (body text)"))
    yield engine
    engine.dispose()


@pytest.mark.parametrize(("mode", "fault_name", "storage", "grouping", "broker"), list_cases())
def test_every_mode_has_the_same_outcome_in_time(engine, mode, fault_name, storage, grouping, broker):
    fault = FAULTS[fault_name]
    clock = VirtualClock()
    started_at = clock()
    worker, template, outbox = jmsish.Worker(), jmsish.JMSTemplate(), Outbox(engine)
    parts, middleware = [worker, template], []
    stored, successes = [], []
    if storage == "inbox":
        outbox.create_tables()
        parts.append(outbox.relay())
        middleware.append(outbox.inbox)

    @worker.listener(
        "orders",
        max_attempts=3,
        max_pause=fault.max_pause,
        pause_on=jmsish.JMSError,
        middleware=middleware,
        **MODES[mode],
    )
    def handle(_, context):
        bodies = [message.body for message in context.messages]
        call = Call(bodies, round(clock() - started_at, 3), len(successes))
        if mode == REPORTING:
            bodies = report_failures(context, fault, call)
            if not bodies:
                return
        elif fault.strikes(call):
            raise fault.error()
        if GUILTY in bodies:
            # Without the inbox, a list has no `context.send`.
            sender = template if "list_size" in MODES[mode] and storage == "plain" else context
            sender.send("audit", GUILTY)
        if storage == "inbox":
            context.state["db"].execute(text("INSERT INTO stored VALUES (:body)"), [{"body": each} for each in bodies])
        else:
            stored.extend(bodies)
        successes.append(bodies)

    with Harness(profile=broker, clock=clock, config={"queues": QUEUES}) as harness:
        for body in BODIES:
            group = {"JMSXGroupID": str(int(body) % GROUPS)} if grouping == "grouped" else {}
            harness.send("orders", body, properties=group)
        if fault_name == "refused send":
            harness.send("audit", "fills the queue")
        harness.start(*parts)
        harness.advance(TROUBLE_SECONDS, raise_errors=False)
        if fault_name == "refused send":
            assert len(harness.sent("audit")) == 1
            harness.broker.queue("audit").purge()
        elif fault_name == "stop":
            worker.stop()
            harness.start(worker)
        calls = len(BODIES) / MODES[mode].get("list_size", 1)
        harness.advance(fault.seconds + calls * fault.seconds_per_call - TROUBLE_SECONDS, raise_errors=False)

        assert harness.broker.queue("orders").depth == 0
        assert tuple(letter.body for letter in harness.sent("orders.dead")) == fault.dead
        assert [message.body for message in harness.sent("audit")].count(GUILTY) == 1 - len(fault.dead)

    with engine.connect() as db:
        stored += db.scalars(text("SELECT body FROM stored ORDER BY rowid"))
    good = [body for body in BODIES if body not in fault.dead]
    assert sorted(stored) == good
    if (mode, fault_name) == (REPORTING, "stop"):
        # The rest of a call overtakes the one message that has failed in it.
        assert stored == sorted(good, key=lambda body: body == GUILTY)
    elif "concurrency" not in MODES[mode]:
        assert stored == good
    elif grouping == "grouped" and broker not in SPREADS_GROUPS:
        assert sort_by_group(stored) == sort_by_group(good)


def report_failures(context, fault, call):
    """Pass each message that the fault strikes to `context.fail`, and return the other bodies."""
    for index, body in enumerate(call.bodies):
        if fault.strikes(call._replace(bodies=[body])):
            context.fail(index, fault.error())
    return [body for index, body in enumerate(call.bodies) if index not in context.failed]


def sort_by_group(bodies):
    return sorted(bodies, key=lambda body: int(body) % GROUPS)
