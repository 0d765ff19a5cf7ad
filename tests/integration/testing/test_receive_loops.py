"""Waits and faults for the consumers that an application creates itself."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from unittest import mock

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.testing import AsyncHarness, Harness, VirtualClock
from tests.support.app import TIMEOUT

IN_DOUBT = (jmsish.TransactionInDoubtError, jmsish.TransactionRolledBackError)
EARLY = "never happened: the consumer of queue://orders.* before its work, so an exception in the work would lose"
WORK_SECONDS = 0.005  # much longer than a wait that misses the work


@pytest.fixture(autouse=True)
def _patient_under_load(monkeypatch):
    monkeypatch.setattr("jmsish.testing.system._EXPECTED_RECEIVE_SECONDS", TIMEOUT)


@contextmanager
def in_thread(function):
    """Call `function(ready, stopping)` in a thread, and enter the block once it has set `ready`."""
    ready, stopping = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1, "loop") as pool:
        result = pool.submit(function, ready, stopping)
        result.add_done_callback(lambda _: ready.set())
        try:
            ready.wait(TIMEOUT)
            yield
        finally:
            stopping.set()
            result.result(TIMEOUT)


def finish(session, message):
    if session.transacted:
        return session.commit()
    return message.acknowledge()


def run_loop(url, calls, mode=AcknowledgeMode.TRANSACTED, timeout=0.01, pause=0, source="orders", **options):
    """Run a loop that records each body, and connects again after a failure."""

    def consume(ready, stopping):
        with jmsish.connect(url, **options) as connection:
            session = connection.create_session(acknowledge_mode=mode)
            consumer = session.create_consumer(source)
            ready.set()
            while not stopping.wait(pause):
                if message := consumer.receive(timeout):
                    time.sleep(WORK_SECONDS)
                    calls.append(message.body)
                    with suppress(*IN_DOUBT):
                        finish(session, message)

    def run(ready, stopping):
        while not stopping.is_set():
            with suppress(jmsish.ConnectionLostError, jmsish.IllegalStateError):
                consume(ready, stopping)
            time.sleep(WORK_SECONDS)

    return in_thread(run)


def send_and_wait(harness, bodies, destination="orders"):
    for body in bodies:
        harness.send(destination, body)
    harness.wait_until_idle(timeout=TIMEOUT)


# Waits


@pytest.mark.parametrize("mode", AcknowledgeMode)
def test_wait_covers_every_message_of_a_loop(api, mode):
    calls = []
    with api.Harness() as harness, run_loop(harness.url, calls, mode):
        send_and_wait(harness, "abc")
        assert calls == list("abc")


@pytest.mark.parametrize("source", ["orders", "topic://orders"])
@pytest.mark.parametrize("prefetch", [0, 10])
@pytest.mark.parametrize("timeout, pause", [(0, 0), (0, 0.01), (0.0001, 0), (0.02, 0.01)])
def test_loop_that_polls_is_awaited_and_then_idle(shop, timeout, pause, prefetch, source):
    calls = []
    with (
        Harness() as harness,
        run_loop(harness.url, calls, timeout=timeout, pause=pause, source=source, prefetch=prefetch),
    ):
        harness.start(shop.outbox.relay())  # its check lasts for several polls
        send_and_wait(harness, "ab", source)
        assert calls == list("ab")


def test_several_loops_that_never_pause_become_idle():
    calls = []
    with Harness() as harness, ExitStack() as loops:
        for _ in range(4):
            loops.enter_context(run_loop(harness.url, calls, timeout=0))
        send_and_wait(harness, "abc")
        assert sorted(calls) == list("abc")


def test_clock_moves_only_after_the_loop_has_committed():
    def forward(ready, stopping):
        with jmsish.create_context(harness.url, AcknowledgeMode.TRANSACTED) as context:
            consumer = context.create_consumer("orders")
            ready.set()
            body = consumer.receive_body(str)
            time.sleep(WORK_SECONDS)
            context.create_producer().set_delivery_delay(60).send("reminders", body)
            context.commit()
            stopping.wait()

    with Harness() as harness, in_thread(forward):
        harness.send("orders", "a")
        harness.advance(60)
        assert [message.body for message in harness.broker.queue("reminders").messages()] == ["a"]


@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT])
def test_held_message_is_work_until_the_consumer_waits_for_the_next(mode):
    wants_next = threading.Event()

    def collect_batch(ready, stopping):
        consumer.receive()
        ready.set()
        wants_next.wait(TIMEOUT)
        consumer.receive()

    with Harness() as harness, jmsish.connect(harness.url) as connection:
        consumer = connection.create_session(acknowledge_mode=mode).create_consumer("orders")
        harness.send("orders", "a")
        with in_thread(collect_batch), consumer:
            with pytest.raises(jmsish.OperationTimeoutError, match="'loop_0' holds a message from queue://orders"):
                harness.advance(1, timeout=0)
            wants_next.set()
            harness.wait_until_idle()


@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT, AcknowledgeMode.AUTO])
@pytest.mark.parametrize("method, arguments", [("receive_no_wait", ()), ("receive", (0,))])
def test_batch_is_work_after_its_empty_poll(mode, method, arguments):
    written = []

    def write_batches(ready, stopping):
        while not stopping.is_set():
            if first := consumer.receive(0.01):
                batch = [first]
                while message := getattr(consumer, method)(*arguments):
                    batch.append(message)
                ready.set()
                time.sleep(4 * WORK_SECONDS)
                written.extend(message.body for message in batch)
                finish(session, batch[-1])

    with Harness() as harness, jmsish.connect(harness.url) as connection:
        send_and_wait(harness, "abc")
        session = connection.create_session(acknowledge_mode=mode)
        consumer = session.create_consumer("orders")
        with in_thread(write_batches):
            harness.wait_until_idle(timeout=TIMEOUT)
            assert written == list("abc")
    assert "stops waiting" not in harness._system.record.render()


def test_batch_of_a_task_is_work_after_its_empty_poll():
    async def write_batch(url):
        async with jmsish.aio.connect(url) as connection:
            session = await connection.create_session(transacted=True)
            consumer, producer = await session.create_consumer("orders"), await session.create_producer("batches")
            batch = (await consumer.receive()).body
            while message := await consumer.receive_no_wait():
                batch += message.body
            await asyncio.sleep(4 * WORK_SECONDS)
            await producer.send(batch)
            await session.commit()

    async def scenario():
        async with AsyncHarness() as harness:
            for body in "abc":
                await harness.send("orders", body)
            task = asyncio.create_task(write_batch(harness.url))
            await harness.wait_until_idle(timeout=TIMEOUT)
            assert [message.body for message in harness.sent("batches")] == ["abc"]
            await task

    asyncio.run(scenario())


@pytest.mark.parametrize("timeout, pause", [(0, 0), (0, 0.02), (0.05, 0)])
def test_loop_that_waits_to_fill_its_batch_is_idle_until_it_stops_polling(timeout, pause):
    written, is_due, has_stopped_polling = [], threading.Event(), threading.Event()

    def fill_batch(ready, stopping):
        consumer, batch = session.create_consumer("orders"), []
        ready.set()
        while not (is_due.wait(pause) or stopping.is_set()):
            if message := consumer.receive(timeout):
                batch.append(message.body)
        has_stopped_polling.set()
        time.sleep(4 * WORK_SECONDS)
        written.extend(batch)
        session.commit()
        stopping.wait()

    with Harness() as harness, jmsish.connect(harness.url) as connection:
        session = connection.create_session(transacted=True)
        with in_thread(fill_batch):
            send_and_wait(harness, "ab")
            harness.advance(60, timeout=TIMEOUT)
            assert written == []
            is_due.set()
            has_stopped_polling.wait(TIMEOUT)
            harness.wait_until_idle(timeout=TIMEOUT)
            assert written == list("ab")
    assert "stops waiting" not in harness._system.record.render()


def test_loop_that_sleeps_with_a_partial_batch_does_not_fail_the_wait():
    def poll_and_sleep(ready, stopping):
        assert consumer.receive() and not consumer.receive_no_wait()
        ready.set()
        stopping.wait()

    with Harness() as harness, jmsish.connect(harness.url) as connection:
        consumer = connection.create_session(transacted=True).create_consumer("orders")
        harness.send("orders", "a")
        with in_thread(poll_and_sleep):
            harness.wait_until_idle(timeout=0)
    assert "stops waiting for the consumer of queue://orders" in harness._system.record.render()


def test_own_clock_moves_while_a_loop_holds_a_message_and_waits_for_virtual_time():
    def wait_for_approval(ready, stopping):
        orders.receive()
        ready.set()
        if approvals.receive():
            session.commit()
        stopping.wait()

    clock = VirtualClock()
    with Harness(clock=clock) as harness, jmsish.connect(harness.url) as connection:
        session = connection.create_session(transacted=True)
        orders, approvals = session.create_consumer("orders"), session.create_consumer("approvals")
        harness.send("orders", "a")
        harness.send("approvals", "a", delivery_delay=60)
        with in_thread(wait_for_approval), approvals:
            with pytest.raises(jmsish.OperationTimeoutError, match="holds a message from queue://orders"):
                harness.advance(61, timeout=0)
            clock.advance(61)
            harness.wait_until_idle(timeout=TIMEOUT)
            assert harness.broker.queue("orders").depth == 0


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_finished_message_is_no_work_although_its_thread_lives_on(end):
    with Harness() as harness, jmsish.connect(harness.url) as connection, ThreadPoolExecutor(1) as pool:
        session = connection.create_session(transacted=True)
        harness.send("orders", "a")
        pool.submit(session.create_consumer("orders").receive).result()
        getattr(session, end)()
        harness.wait_until_idle(timeout=0.1 if end == "rollback" else 0)


def test_thread_that_never_receives_again_does_not_fail_the_wait():
    with Harness() as harness, jmsish.connect(harness.url) as connection, ThreadPoolExecutor(1) as pool:
        consumer = connection.create_session().create_consumer("orders")
        send_and_wait(harness, "ab")
        assert pool.submit(consumer.receive).result().body == "a"
        harness.wait_until_idle(timeout=0)
    assert "stops waiting for the consumer of queue://orders" in harness._system.record.render()


def test_what_the_test_or_an_ended_thread_holds_is_no_work(api):
    with api.Harness() as harness, jmsish.connect(harness.url) as connection:
        own, other = (connection.create_session(transacted=True).create_consumer(name) for name in ("own", "other"))
        for name in "own", "own", "other":
            harness.send(name, "a")
        own.receive()
        thread = threading.Thread(target=other.receive)
        thread.start()
        thread.join()
        harness.wait_until_idle(timeout=TIMEOUT)
    assert "stops waiting" not in harness._system.record.render()


def test_what_a_finished_handler_or_listener_has_received_is_no_work():
    worker = jmsish.Worker()
    with Harness() as harness, jmsish.connect(harness.url) as connection:
        prices = connection.create_session(transacted=True).create_consumer("prices")
        worker.listener("orders")(lambda message: prices.receive().body and None)
        connection.create_session(transacted=True).create_consumer("audit").listener = lambda message: None
        harness.start(worker)
        for name in "prices", "orders", "audit":
            harness.send(name, "a")
        harness.wait_until_idle()
        assert worker.health.processed == 1


async def run_async_loop(url, calls, receive):
    async with jmsish.aio.connect(url) as connection:
        session = await connection.create_session(transacted=True)
        consumer = await session.create_consumer("orders")
        while True:
            if message := await receive(consumer):
                await asyncio.sleep(WORK_SECONDS)
                calls.append(message.body)
                with suppress(*IN_DOUBT):
                    await session.commit()


async def receive(consumer):
    return await consumer.receive()


async def receive_in_new_task(consumer):
    return await asyncio.ensure_future(consumer.receive())


async def poll(consumer):
    return await consumer.receive_no_wait()


@pytest.mark.parametrize("receive", [receive, receive_in_new_task, poll])
@pytest.mark.parametrize("fault, expected", [(None, "ab"), ("before_commit", "aabb"), ("after_commit", "ab")])
def test_task_is_awaited_from_its_creation_and_meets_the_fault(receive, fault, expected):
    async def scenario():
        calls = []
        async with AsyncHarness(fault=fault, sessions=True) as harness:
            for body in "ab":
                await harness.send("orders", body)
            task = asyncio.create_task(run_async_loop(f"failover:({harness.url})", calls, receive))
            await harness.wait_until_idle(timeout=TIMEOUT)
            task.cancel()
            assert "".join(calls) == expected
            await asyncio.wait([task])

    asyncio.run(scenario())


def test_what_an_async_test_holds_is_no_work():
    async def test(harness):
        async with jmsish.aio.connect(harness.url) as connection:
            consumer = await (await connection.create_session(transacted=True)).create_consumer("orders")
            await asyncio.ensure_future(consumer.receive())
            await asyncio.ensure_future(harness.wait_until_idle(timeout=0.5))

    async def fixture():
        async with AsyncHarness() as harness:
            await harness.send("orders", "a")
            await asyncio.create_task(test(harness))

    asyncio.run(fixture())


@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.AUTO])
@pytest.mark.parametrize("method, arguments", [("receive", ()), ("receive", (0,)), ("receive_body", (str,))])
def test_what_the_test_receives_through_to_thread_is_no_work(mode, method, arguments):
    async def scenario():
        async with AsyncHarness() as harness:
            with jmsish.connect(harness.url) as connection:
                consumer = connection.create_session(acknowledge_mode=mode).create_consumer("orders")
                for body in "abc":
                    await harness.send("orders", body)
                for _ in range(2):
                    assert await asyncio.to_thread(getattr(consumer, method), *arguments)
                    await harness.wait_until_idle(timeout=1)
        assert "stops waiting" not in harness._system.record.render()

    asyncio.run(scenario())


@pytest.mark.parametrize("runner", ["task", "loop in to_thread", "thread with the method"])
def test_what_the_application_receives_in_a_thread_is_work(runner):
    received, released = threading.Event(), threading.Event()

    def hold(receive):
        receive()
        received.set()
        released.wait(TIMEOUT)

    async def hold_in_task(consumer):
        await asyncio.to_thread(consumer.receive)
        received.set()
        await asyncio.to_thread(released.wait, TIMEOUT)

    async def scenario():
        async with AsyncHarness() as harness:
            with jmsish.connect(harness.url) as connection, ThreadPoolExecutor(1) as pool:
                consumer = connection.create_session(transacted=True).create_consumer("orders")
                await harness.send("orders", "a")
                if runner == "task":
                    holder = asyncio.create_task(hold_in_task(consumer))
                elif runner == "loop in to_thread":
                    holder = asyncio.create_task(asyncio.to_thread(hold, lambda: consumer.receive()))
                else:
                    holder = asyncio.wrap_future(pool.submit(hold, consumer.receive))
                await asyncio.to_thread(received.wait, TIMEOUT)
                with pytest.raises(jmsish.OperationTimeoutError, match="holds a message"):
                    await harness.wait_until_idle(timeout=0.01)
                released.set()
                await holder

    asyncio.run(scenario())


def test_blocking_wait_ignores_a_task_that_it_blocks():
    async def scenario():
        with Harness() as harness:
            harness.send("orders", "a")
            async with jmsish.aio.connect(harness.url) as connection:
                consumer = await (await connection.create_session(transacted=True)).create_consumer("orders")
                received, released = asyncio.Event(), asyncio.Event()

                async def hold():
                    await consumer.receive()
                    received.set()
                    await released.wait()

                task = asyncio.create_task(hold())
                await received.wait()
                harness.wait_until_idle()
                released.set()
                await task

    asyncio.run(scenario())


def test_only_a_harness_has_watched_consumers():
    with Harness() as harness, jmsish.EmbeddedBroker() as other:
        with jmsish.connect(harness.url) as watched, jmsish.connect(other.url) as plain:
            assert type(plain.create_session().create_consumer("orders")) is jmsish.MessageConsumer
            assert repr(watched.create_session().create_consumer("orders")) == "<MessageConsumer of queue://orders>"


# Faults


@pytest.mark.parametrize("url_form", ["{}", "failover:({})"])
@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT, AcknowledgeMode.AUTO])
@pytest.mark.parametrize("fault, expected", [("before_commit", "aabb"), ("after_commit", "ab")])
def test_loop_meets_each_fault_once(fault, expected, mode, url_form):
    calls = []
    with (
        pytest.warns(UserWarning, match=EARLY) if mode is AcknowledgeMode.AUTO else nullcontext(),
        Harness(fault=fault, sessions=True) as harness,
        run_loop(url_form.format(harness.url), calls, mode),
    ):
        for body in "ab":
            send_and_wait(harness, body)
        assert "".join(calls) == expected
        assert harness.broker.queue("orders").depth == 0
    assert harness._system.record.render().count("FAULT") == 2


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.NONE])
def test_loop_that_acknowledges_early_is_reported_although_a_worker_has_met_the_fault(mode):
    worker = jmsish.Worker()
    worker.listener("invoices")(lambda message: None)
    with pytest.warns(UserWarning, match=EARLY), Harness(fault="after_commit", sessions=True) as harness:
        harness.start(worker)
        with run_loop(f"failover:({harness.url})", [], mode):
            harness.send("invoices", "a")
            send_and_wait(harness, "a")


def test_task_that_acknowledges_early_is_reported():
    async def consume(url):
        async with jmsish.aio.connect(f"failover:({url})") as connection:
            async for _ in await (await connection.create_session()).create_consumer("orders"):
                pass

    async def scenario():
        async with AsyncHarness(fault="before_commit", sessions=True) as harness:
            task = asyncio.create_task(consume(harness.url))
            await harness.send("orders", "a")
            await harness.wait_until_idle(timeout=TIMEOUT)
            task.cancel()
            await asyncio.wait([task])

    with pytest.warns(UserWarning, match=EARLY):
        asyncio.run(scenario())


@pytest.mark.parametrize(
    "fault, sessions, source",
    [("duplicate", True, "orders"), ("after_commit", False, "orders"), ("after_commit", True, "idle")],
)
def test_early_acknowledgement_is_no_matter_for_a_run_that_does_not_test_the_loop(fault, sessions, source):
    worker = jmsish.Worker()
    worker.listener("invoices")(lambda message: None)
    with Harness(fault=fault, sessions=sessions) as harness:
        harness.start(worker)
        with run_loop(harness.url, [], AcknowledgeMode.AUTO, source=source):
            harness.send("invoices", "a")
            send_and_wait(harness, "a")
    assert harness._system.record.explain_missing_fault() is None


def test_the_test_and_a_handler_may_acknowledge_on_receipt():
    async def scenario():
        worker = jmsish.Worker()
        async with AsyncHarness(fault="after_commit", sessions=True) as harness:
            with jmsish.connect(harness.url) as connection:
                prices, own = (connection.create_session().create_consumer(name) for name in ("prices", "own"))
                worker.listener("orders")(lambda message: prices.receive().body and None)
                await harness.start(worker)
                for name in "prices", "orders", "own", "own":
                    await harness.send(name, "a")
                assert own.receive() and await asyncio.to_thread(own.receive)
                await harness.wait_until_idle()
        assert harness._system.record.explain_missing_fault() is None

    asyncio.run(scenario())


def test_listener_meets_the_fault():
    calls = []
    with Harness(fault="before_commit", sessions=True) as harness:
        with jmsish.connect(f"failover:({harness.url})") as connection:
            connection.create_session().create_consumer("orders").listener = lambda message: calls.append(message.body)
            send_and_wait(harness, "a")
    assert calls == ["a", "a"]


def test_loop_is_left_alone_without_the_option_which_the_warning_names():
    calls = []
    with pytest.warns(UserWarning, match="before_commit never happened.*sessions=True"):
        with Harness(fault="before_commit") as harness, run_loop(harness.url, calls):
            send_and_wait(harness, "a")
    assert calls == ["a"]


def test_sessions_of_the_test_and_replies_to_a_template_stay_reliable():
    with pytest.warns(UserWarning, match="never happened"), Harness(fault="before_commit", sessions=True) as harness:
        with jmsish.connect(harness.url) as connection, jmsish.JMSTemplate(harness.url) as template:
            session = connection.create_session(transacted=True)
            with ThreadPoolExecutor(1) as pool:
                reply = pool.submit(template.request, "prices", "lamp")
                with session.transaction():
                    request = session.create_consumer("prices").receive()
                    session.create_producer(request.jms_reply_to).send("250", correlation_id=request.jms_correlation_id)
                assert reply.result().body == "250"
            harness.wait_until_idle()


def test_faults_of_a_listener_do_not_starve_the_loop_that_feeds_it():
    audited = threading.Semaphore(0)

    def audit(message):
        message.acknowledge()
        audited.release()

    def forward(ready, stopping):
        consumer = session.create_consumer("orders")
        ready.set()
        while not stopping.is_set():
            if consumer.receive(timeout=0.01):
                with suppress(jmsish.JMSError):
                    plain.send("posted")
                audited.acquire(timeout=TIMEOUT)
                with suppress(*IN_DOUBT):
                    session.commit()

    with Harness(fault="after_commit", sessions=True) as harness:
        with jmsish.connect(f"failover:({harness.url})") as connection:
            session = connection.create_session(transacted=True)
            plain = connection.create_session().create_producer("audit")
            connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT).create_consumer("audit").listener = audit
            with in_thread(forward):
                send_and_wait(harness, "a")
                assert harness.broker.queue("orders").depth == 0


def test_mock_in_the_place_of_receive_stays_a_mock():
    with Harness() as harness, jmsish.connect(harness.url) as connection:
        consumer = connection.create_session().create_consumer("orders")
        with mock.patch.object(jmsish.MessageConsumer, "receive"):
            consumer.receive(1)
            consumer.receive.assert_called_once_with(1)


def run_session(url, work):
    """Run `work(session, ready, stopping)` in a thread, with a transacted session."""

    def run(ready, stopping):
        with jmsish.connect(url) as connection:
            work(connection.create_session(transacted=True), ready, stopping)

    return in_thread(run)


def gather_by_hand(consumer):
    batch = []
    while len(batch) < 50 and (message := consumer.receive(0.05)):
        batch.append(message)
    return batch


@pytest.mark.parametrize("gather", [lambda consumer: consumer.receive_many(50, 0.01, linger=0.1), gather_by_hand])
def test_wait_includes_a_timed_batch(gather):
    def forward(session, ready, stopping):
        orders, invoices = session.create_consumer("orders"), session.create_producer("invoices")
        ready.set()
        while not stopping.is_set():
            with session.transaction():
                for message in gather(orders):
                    invoices.send(message.body)

    with Harness() as harness, run_session(harness.url, forward):
        harness.send("orders", "a")
        harness.wait_until_idle()
        assert [message.body for message in harness.sent("invoices")] == ["a"]


def test_wait_ends_although_the_selectors_of_alternating_consumers_leave_a_message():
    def alternate(session, ready, stopping):
        consumers = [session.create_consumer("orders", f"size = {size}", prefetch=0) for size in (1, 2)]
        ready.set()
        while not stopping.is_set():
            for consumer in consumers:
                with session.transaction():
                    if message := consumer.receive(0.01):
                        calls.append(message.body)

    calls = []
    with Harness() as harness, run_session(harness.url, alternate):
        harness.send("orders", "left", properties={"size": 3})
        harness.send("orders", "taken", properties={"size": 2})
        harness.wait_until_idle()
        assert calls == ["taken"]
