"""A worker loses a message during a wait, and another may finish it before that wait ends."""

import pytest

import jmsish
from jmsish.app.sync.worker.unit import Unit
from jmsish.testing import cut
from tests.generated.accounting.backlog import SETUPS, Backlog
from tests.support.app import run_until, wait_for

pytestmark = pytest.mark.safety

HOUR = 3600
FAILURES = {
    "backoff": KeyError,
    "pause": jmsish.DependencyDown,
    "retry_after": lambda: jmsish.DependencyDown(retry_after=HOUR / 2),
}


@pytest.fixture
def during_next_wait(monkeypatch):
    """A list for a function to call with the unit that waits next. The workers' clock stands still, and then jumps."""
    now, pending, sleep = [0.0], [], Unit.sleep

    def act_and_sleep(unit, until, *arguments, **keywords):
        if pending:
            pending.pop()(unit)
        now[0] = max(now[0], min(until, now[0] + HOUR))
        return sleep(unit, until, *arguments, **keywords)

    monkeypatch.setattr("jmsish.app.clock.monotonic", lambda: now[0])
    monkeypatch.setattr(Unit, "sleep", act_and_sleep)
    return pending


@pytest.mark.parametrize("list_size", [None, 2])
@pytest.mark.parametrize("wait", FAILURES)
def test_handler_is_not_called_again_for_a_message_that_has_gone(broker, during_next_wait, wait, list_size):
    first, second = jmsish.Worker(broker.url), jmsish.Worker(broker.url)
    applied = []

    def send(step):
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.send("accounts", step, properties={"JMSXGroupID": "A"})

    def take_over(unit):
        cut(first)
        wait_for(lambda: unit._receiver.has_ended)
        run_until(second, processed=2)
        send("reopen")

    @first.listener("accounts", list_size=list_size, backoff=HOUR, max_backoff=HOUR)
    def fail_until_the_takeover(steps, context):
        if not applied:
            during_next_wait[:] = [take_over]
            raise FAILURES[wait]()
        applied.extend(("first", message.body) for message in context.messages)

    second.listener("accounts")(lambda message: applied.append(("second", message.body)))
    send("open")
    send("close")
    with first:
        wait_for(lambda: ("first", "reopen") in applied)
    assert applied == [("second", "open"), ("second", "close"), ("first", "reopen")]


@pytest.mark.parametrize("wait", FAILURES)
def test_handler_is_not_called_again_for_a_delivery_that_the_broker_has_taken_back(monkeypatch, during_next_wait, wait):
    """The consumer survives, as at RabbitMQ's consumer timeout, and any other may have the message by now."""
    deliveries = []

    def take_back(unit):
        backlog.wire.take_back_first_delivery()
        wait_for(lambda: not unit._receiver.held.holds(unit._jobs[0].delivery))

    def fail_once(body, context):
        deliveries.append(context._message)
        if len(deliveries) == 1:
            during_next_wait.append(take_back)
            raise FAILURES[wait]()

    with Backlog(jmsish, SETUPS["single"]._replace(bodies="a"), monkeypatch, has_wire=True) as backlog:
        backlog.listen(fail_once, backoff=HOUR, max_backoff=HOUR)
        run_until(backlog.worker, processed=1)
    first, second = deliveries
    assert second is not first
