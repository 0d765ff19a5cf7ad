"""What a worker's log, observers and health say about a message."""

import asyncio
import json
import logging
import pickle
import sys
import threading
from contextvars import ContextVar
from dataclasses import asdict, dataclass

import pytest
from opentelemetry import baggage
from opentelemetry import context as otel_context

import jmsish
import jmsish.aio
from jmsish.app import DependencyDown
from jmsish.app.health import MAX_ERROR_NAMES
from jmsish.otel import Telemetry
from tests.support.app import TIMEOUT, run_until, take, wait_for

tenant = ContextVar("tenant", default=None)


@pytest.fixture
def records():
    """The worker's warnings and errors, each with the tenant that a logging filter would see."""
    found = []

    class Collect(logging.Handler):
        def emit(self, record):
            record.tenant = tenant.get()
            found.append(record)

    logger, handler = logging.getLogger("jmsish.app"), Collect(logging.WARNING)
    logger.addHandler(handler)
    yield found
    logger.removeHandler(handler)


def set_tenant(context, call_next):
    token = tenant.set(context.message.properties["tenant"])
    try:
        return call_next()
    finally:
        tenant.reset(token)


async def set_tenant_async(context, call_next):
    token = tenant.set(context.message.properties["tenant"])
    try:
        return await call_next()
    finally:
        tenant.reset(token)


@pytest.mark.parametrize("set_by", ["middleware", "async middleware", "handler"])
def test_records_and_observers_have_the_variables_of_their_attempt(app, worker, jms, records, set_by):
    if set_by == "async middleware" and app is jmsish:
        set_by = "middleware"
    middleware = {"middleware": [set_tenant], "async middleware": [set_tenant_async], "handler": []}[set_by]
    pauses, observed = {"acme", "globex"}, []

    @worker.listener("in", max_attempts=1, backoff=0, pause_on=OSError, middleware=middleware)
    def bill(message):
        name = message.properties["tenant"]
        if set_by == "handler":
            tenant.set(name)
        raise pauses.remove(name) or OSError if name in pauses else KeyError("sofa")

    worker.observer(lambda context, error: observed.append(tenant.get()))
    for name in ("acme", "globex"):
        jms.send("in", "a", properties={"tenant": name}, message_id=f"ID:{name}")
    run_until(worker, dead_lettered=2)
    assert observed == ["acme", "globex"]
    assert [(each.tenant, each.jmsish_message_id) for each in records] == [
        (name, f"ID:{name}") for name in observed for _ in ("paused", "failed", "moved")
    ]
    assert {(each.jmsish_destination, each.jmsish_attempt) for each in records} == {("queue://in", 1)}
    assert records[0].jmsish_listener.endswith("bill")
    assert records[2].getMessage().endswith("to queue://in.dead: KeyError: 'sofa'")


def test_variable_that_an_observer_sets_leaks_into_nothing(worker, jms):
    seen = []
    worker.listener("in")(lambda message: seen.append(tenant.get()))
    worker.observer(lambda context, error: seen.append(tenant.get()) or tenant.set("acme"))
    for body in "ab":
        jms.send("in", body)
    run_until(worker, processed=2)
    assert seen == [None] * 4


def test_record_of_an_unknown_type_gives_the_reason(worker, jms, records):
    worker.listener("in", type="billed")(lambda message: None)
    jms.send("in", "a", type="shipped")
    run_until(worker, dead_lettered=1)
    assert "no listener handles the type 'shipped'" in records[-1].getMessage()


def test_message_that_reaches_no_handler_is_reported_with_its_senders_baggage(app, broker):
    tenants = []
    with jmsish.JMSTemplate(broker.url, tracing=Telemetry()) as jms:
        token = otel_context.attach(baggage.set_baggage("tenant", "acme"))
        jms.send("in", "a", type="shipped")
        otel_context.detach(token)
        jms.send("in", "b", type="shipped")
    worker = app.Worker(broker.url, tracing=Telemetry())
    worker.listener("in", type="billed")(lambda message: None)
    worker.observer(lambda context, error: tenants.append(baggage.get_baggage("tenant")))
    run_until(worker, dead_lettered=2)
    assert tenants == ["acme", None]


def test_health_is_plain_json_and_keeps_its_destination(worker, jms):
    worker.listener("in", max_attempts=1)(lambda message: 1 / 0)
    jms.send("in", "a")
    with worker:
        wait_for(lambda: worker.health.dead_lettered)
        health = worker.health
    (listener,) = json.loads(json.dumps(asdict(health), allow_nan=False))["listeners"]
    assert (listener["destination"], listener["errors"]) == ("queue://in", {"ZeroDivisionError": 1})
    assert pickle.loads(pickle.dumps(health)).listeners[0].destination == jmsish.Queue("in")


def test_error_names_are_bounded(worker, jms):
    @worker.listener("in", max_attempts=MAX_ERROR_NAMES + 5, backoff=0)
    def handle(message, context):
        raise type(f"Error{context.attempt}", (Exception,), {})

    jms.send("in", "a")
    run_until(worker, dead_lettered=1)
    errors = worker.health.listeners[0].errors
    assert (len(errors), errors["other"]) == (MAX_ERROR_NAMES + 1, 5)


def test_problem_shows_only_the_first_line_of_an_error(worker, jms):
    @worker.listener("in")
    def handle(message):
        raise DependencyDown from OSError("refused\n[parameters: ('4111-1111',)]")

    jms.send("in", "a")
    with worker:
        wait_for(lambda: worker.health.paused)
        assert worker.health.problem.endswith("OSError: refused")


def test_frozen_exception_passes_through_tracing(app, broker, jms):
    @dataclass(frozen=True)
    class Down(Exception):
        name: str

    worker = app.Worker(broker.url, tracing=Telemetry())

    @worker.listener("in", pause_on=Down, max_attempts=1)
    def handle(message):
        raise Down("bank")

    jms.send("in", "a")
    run_until(worker, paused=1)
    assert worker.health.failures == 0


def test_worker_that_an_error_has_stopped_is_not_alive(broker, jms):
    worker = jmsish.Worker(broker.url)
    worker.listener("in")(lambda message: sys.exit(3))
    with pytest.raises(SystemExit), worker:
        jms.send("in", "a")
        wait_for(lambda: not worker.health.alive)
    assert not worker.health.alive


def test_worker_that_was_stopped_is_alive(worker):
    worker.listener("in")(lambda message: None)
    with worker:
        pass
    assert worker.health.alive


def test_start_raises_when_the_process_is_out_of_threads(broker, monkeypatch):
    worker, start = jmsish.Worker(broker.url), threading.Thread.start
    worker.listener("in", concurrency=3)(lambda message: None)

    def start_two_units(thread):
        if thread.name.endswith("<lambda> 2"):
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_two_units)
    with pytest.raises(RuntimeError, match="can't start new thread"):
        worker.start()
    assert not worker.health.alive


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_failed_task_group_does_not_turn_a_later_failure_or_wait_into_a_stop(broker, max_attempts):
    worker = jmsish.aio.Worker(broker.url)

    async def fail():
        raise KeyError

    @worker.listener("in", max_attempts=max_attempts, backoff=0.01)
    async def handle(body: str):
        if body == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        elif body == "cancelled":
            future = asyncio.get_running_loop().create_future()
            future.cancel()
            await future

    async def main():
        async with worker, jmsish.aio.JMSTemplate(broker.url, timeout=TIMEOUT) as jms:
            for body in ("group", "cancelled", "good"):
                await jms.send("in", body)
            await asyncio.to_thread(wait_for, lambda: worker.health.processed or not worker.health.alive)

    asyncio.run(main())
    assert (worker.health.failures, worker.health.processed) == (2 * max_attempts, 1)


def test_dead_letter_names_the_errors_of_a_task_group(worker, broker, jms):
    @worker.listener("in", max_attempts=1)
    def handle(body: str):
        raise ExceptionGroup("outer", [KeyError("sku"), ExceptionGroup("inner", [ValueError("no stock")])])

    jms.send("in", "a")
    with worker:
        (letter,) = take(broker.url, "in.dead")
    assert letter.properties["jmsish_error"] == (
        "ExceptionGroup: outer (2 sub-exceptions): KeyError: 'sku'; "
        "ExceptionGroup: inner (1 sub-exception): ValueError: no stock"
    )
