"""A worker on a scripted Azure Service Bus, with transactions and, as in the Basic tier, without."""

import threading

import pytest

import jmsish
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected
from jmsish.testing import cut
from tests.support.app import wait_for
from tests.support.scripted_servicebus import LOCK_SECONDS, ScriptedServiceBus


@pytest.fixture(params=[True, False], ids=["standard", "basic"])
def service(request, clock):
    with ScriptedServiceBus(clock, has_transactions=request.param) as service:
        yield service


@pytest.fixture
def worker(app, service, clock):
    return app.Worker(service.url, profile="servicebus", clock=clock)


def let_locks_expire(service, clock):
    clock.advance(LOCK_SECONDS + 1)
    service.deliver()


def read_invoices(service):
    return [message.body for message in service.stored["invoices"]]


@pytest.mark.safety
@pytest.mark.parametrize("concurrency", [1, 10])
def test_order_succeeds_once_after_an_outage_that_outlasts_many_locks(service, worker, clock, concurrency, caplog):
    is_up, successes = threading.Event(), []

    @worker.listener("orders", concurrency=concurrency, backoff=0.005, max_backoff=0.005)
    def bill(order: str, context):
        if not is_up.is_set():
            raise jmsish.DependencyDown
        successes.append(context.attempt)
        context.send("invoices", order)

    def holds_only_a_locked_copy():
        jobs = [job for unit in worker._supervisor.units for job in unit.state().jobs]
        return len(jobs) == 1 and jobs[0].reported_pause and not jobs[0].has_lost_lock

    service.add("1")
    with worker:
        for _ in range(9):  # more than max_deliveries
            wait_for(holds_only_a_locked_copy)
            let_locks_expire(service, clock)
        wait_for(holds_only_a_locked_copy)
        is_up.set()
        wait_for(lambda: not service.orders)
    assert (successes, read_invoices(service)) == ([1], ["1"])
    assert "raise the lock duration" in caplog.text and "suspect" not in caplog.text


def test_call_that_outlasts_its_lock_commits_nothing(service, worker, clock):
    calls = []

    @worker.listener("orders")
    def bill(order: str, context):
        calls.append(context.attempt)
        context.send("invoices", f"call {len(calls)}")
        if len(calls) <= 2:
            clock.advance(LOCK_SECONDS + 1)

    service.add("1")
    with worker:
        wait_for(lambda: not service.orders)
    assert (calls, read_invoices(service)) == ([1, 1, 1], ["call 3"])


@pytest.mark.safety
def test_handler_that_always_outlasts_its_lock_is_dead_lettered_with_that_reason(service, worker, clock):
    worker.listener("orders", max_deliveries=3)(lambda message: clock.advance(LOCK_SECONDS + 1) and None)
    service.add("1")
    with worker:
        wait_for(lambda: not service.orders)
    [letter] = service.stored["orders.dead"]
    assert "outlasted the broker's consumer timeout or lock" in letter.properties["jmsish_error"]


def test_message_whose_lock_expires_unread_is_not_handled(service, worker, clock):
    calls = []

    @worker.listener("orders", prefetch=5)
    def bill(message):
        calls.append((message.body, message.delivery_count))
        if len(calls) == 1:
            assert wait_for(lambda: worker._supervisor.units[0]._receiver.has_backlog)

    @worker.observer
    def be_slow(context, error):
        if len(calls) == 1:
            wait_for(lambda: len(service.orders) == 1 or not worker.health.transactional)
            clock.advance(LOCK_SECONDS + 1)

    service.add("1", "2")
    with worker:
        wait_for(lambda: not service.orders)
    assert [count > 1 for body, count in calls if body == "2"] == [True]


def test_clock_that_is_ahead_of_the_services_gives_up_no_message(app, service, clock):
    worker = app.Worker(service.url, profile="servicebus", clock=lambda: clock() + 3600)
    worker.listener("orders")(lambda message, context: context.send("invoices", message.body))
    service.add("1")
    with worker:
        wait_for(lambda: not service.orders)
    assert read_invoices(service) == ["1"]


@pytest.mark.parametrize(
    "error",
    [
        AmqpError("com.microsoft:server-busy", "The request was terminated because the entity is being throttled."),
        AmqpError("amqp:internal-error", "The service was unable to process the request; please retry the operation."),
        AmqpError("com.microsoft:timeout", "The operation did not complete within the allotted timeout."),
    ],
    ids=["busy", "internal", "timeout"],
)
def test_throttling_is_a_pause(service, worker, error):
    answers, calls = [ACCEPTED, *[Rejected(error)] * 6], []
    service.answer = lambda message: answers.pop()

    @worker.listener("orders", max_attempts=1, backoff=0, max_backoff=0)
    def bill(order: str, context):
        calls.append(order)
        context.send("invoices", order)

    service.add("1")
    with worker:
        wait_for(lambda: not service.orders)
    assert (calls, read_invoices(service), worker.health.failures, worker.health.paused) == (["1"], ["1"], 0, 1)


@pytest.mark.safety
@pytest.mark.parametrize("service", [False], indirect=True)
@pytest.mark.parametrize(
    ("incident", "dead"), [(None, 0), ("lost lock", 0), ("deleted target", 6), ("forbidden target", 6)]
)
def test_send_whose_session_ends_is_repeated_alone_before_it_is_blamed(service, worker, clock, incident, dead):
    """Without transactions, all units send on one session, so any of them can be the cause."""
    post, bodies = service._post, list("123456")  # more than there are spare sessions

    def end_session(link, delivery):
        if link.remote_target.address != "invoices":
            return post(link, delivery)
        if incident != "forbidden target":
            service._post = post
        if incident == "lost lock":
            clock.advance(LOCK_SECONDS + 1)
        elif incident == "deleted target":
            del service.stored["invoices"]
        link.session.end(AmqpError("amqp:unauthorized-access"))

    service._post = end_session
    worker.listener("orders", max_attempts=1, prefetch=0)(
        lambda message, context: context.send("invoices", message.body)
    )
    service.add(*bodies)
    with worker:
        wait_for(lambda: not service.orders)
    assert sorted(each.body for stored in service.stored.values() for each in stored) == bodies
    assert len(service.stored["orders.dead"]) == dead


@pytest.mark.safety
@pytest.mark.parametrize("service", [True], indirect=True)
def test_commit_that_is_lost_before_it_is_sent_is_no_refusal(app, service, clock):
    worker = app.Worker(f"failover:({service.url})", profile="servicebus", clock=clock)
    worker.listener("orders", max_pause=0, prefetch=0)(lambda message, context: context.send("invoices", message.body))
    service.credit = 1  # for the declare, but not for the commit
    service.add("1")
    with worker:
        wait_for(lambda: sum(map(len, service._work.values())) == 2)  # the send and the acknowledgement
        service.credit = 100
        cut(getattr(worker, "_target", worker))
        let_locks_expire(service, clock)
        wait_for(lambda: not service.orders)
    assert read_invoices(service) == ["1"]


@pytest.mark.safety
def test_refused_send_is_not_overtaken_by_the_next_message(service, worker):
    answers = [ACCEPTED, ACCEPTED, *[Rejected(AmqpError("amqp:not-allowed"))] * 2]
    service.answer = lambda message: answers.pop()
    worker.listener("orders", backoff=0)(lambda message, context: context.send("invoices", message.body))
    service.add("1", "2")
    with worker:
        wait_for(lambda: "2" in read_invoices(service))
    assert read_invoices(service) == ["1", "2"]


def test_throttled_dead_letter_does_not_wait_for_the_lock_to_expire(service, worker):
    answers = [ACCEPTED, *[Rejected(AmqpError("com.microsoft:server-busy"))] * 3]
    service.answer = lambda message: answers.pop()
    worker.listener("orders", dead_letter_on=KeyError, backoff=0, max_backoff=0)(lambda message: {}["price"])
    service.add("bad")
    with worker:
        wait_for(lambda: service.stored["orders.dead"])


@pytest.mark.safety
@pytest.mark.parametrize("concurrency", [1, 3])
def test_missing_dead_letter_queue_is_announced_and_holds_up_nothing(service, worker, clock, concurrency, caplog):
    del service.stored["orders.dead"]
    service.group = "customer"

    @worker.listener("orders", concurrency=concurrency, max_attempts=1)
    def bill(order: str, context):
        assert order != "bad"
        context.send("invoices", order)

    with worker:
        assert caplog.text.count("cannot send to queue://orders.dead") == 1
        service.add("bad", "1", "2")
        wait_for(lambda: len(service.orders) == 1 and worker.health.paused and worker.health)
        assert sorted(read_invoices(service)) == ["1", "2"]
        service.stored["orders.dead"] = []
        let_locks_expire(service, clock)
        wait_for(lambda: not service.orders)
    assert [letter.body for letter in service.stored["orders.dead"]] == ["bad"]
