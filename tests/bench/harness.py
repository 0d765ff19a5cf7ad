"""The time that a test with the harness takes: one message from start to end, and an idle month."""

import asyncio
import logging
import tempfile
from datetime import timedelta
from statistics import median
from time import perf_counter
from unittest.mock import patch

from sqlalchemy import create_engine

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.testing import AsyncHarness, Harness
from tests.bench import report


def create_worker(api=jmsish, **options):
    worker = api.Worker()

    @worker.listener("orders", **options)
    def bill(order: dict, context):
        context.send("invoices", json=order)

    return worker


def one_message(*parts, fault=None):
    start = perf_counter()
    with Harness(fault=fault) as harness:
        harness.start(*parts)
        harness.send("orders", json={"id": 7})
        harness.wait_until_idle()
        assert len(harness.sent("invoices")) == 1
    return perf_counter() - start


async def one_message_with_asyncio():
    start = perf_counter()
    async with AsyncHarness() as harness:
        await harness.start(create_worker(jmsish.aio))
        await harness.send("orders", json={"id": 7})
        await harness.wait_until_idle()
        assert len(harness.sent("invoices")) == 1
    return perf_counter() - start


def idle_month(*parts):
    with Harness() as harness:
        harness.start(*parts)
        start = perf_counter()
        harness.advance(timedelta(days=30))
        return perf_counter() - start


def measure(outbox, repeat):
    with_relay = create_worker(middleware=[outbox.inbox]), outbox.relay()
    cases = {
        "one message": (50, lambda: one_message(create_worker())),
        "one message, before_commit": (50, lambda: one_message(create_worker(), fault="before_commit")),
        "one message, asyncio": (50, lambda: asyncio.run(one_message_with_asyncio())),
        "one message, inbox and relay": (50, lambda: one_message(*with_relay)),
        "idle month": (100, lambda: idle_month(create_worker())),
        "idle month, relay": (100, lambda: idle_month(*with_relay)),
    }
    for name, (target, case) in cases.items():
        case()  # the first run imports modules and compiles queries
        yield name, target, [case() * 1000 for _ in range(repeat)]


def add_arguments(parser):
    parser.add_argument("--repeat", type=int, default=50, help="runs of each test; the median is reported")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    print(f"{report.machine()}\n")
    with tempfile.TemporaryDirectory() as directory, patch.object(logging, "lastResort", logging.NullHandler()):
        engine = create_engine(f"sqlite:///{directory}/shop.db")
        outbox = Outbox(engine)
        outbox.create_tables()
        results = list(measure(outbox, options.repeat))
        engine.dispose()
    rows = [
        [name, report.spread(times), f"≤ {target} {'✓' if median(times) <= target else '✗'}"]
        for name, target, times in results
    ]
    print(report.table(["test", "ms", "target"], rows))
    report.write_json(options.json, {name: times for name, _, times in results})
