"""The garbage collector ends the `with` statements of a dropped generator, in any thread and under any lock."""

import asyncio
import gc
import sys
import threading
from contextlib import contextmanager, suppress

import pytest

import jmsish
import jmsish.aio
from jmsish.app.sync import concurrency
from jmsish.drivers import threads
from jmsish.drivers.client import threaded
from jmsish.drivers.reentry import must_not_wait
from tests.support.app import wait_for

WAIT = 30


class Shop:
    """A transacted session with the order m1. `collect` finalizes the generators that `drop` has started."""

    def __init__(self, broker, url):
        self.broker = broker
        self.url = url
        self.connection = jmsish.connect(url)
        self.driver = self.connection._driver
        self.other = self.connection.create_session()
        self.other.create_producer("orders").send("m1")
        self.session = self.connection.create_session(transacted=True)
        self.orders = self.session.create_consumer("orders")
        self.invoices = self.session.create_producer("invoices")
        self.is_collected = threading.Event()
        self._generators = []

    def drop(self, function):
        self._generators.append(function(self))
        next(self._generators[-1])

    def collect(self):
        self._generators.clear()  # like the collector, but much faster
        self.is_collected.set()

    @contextmanager
    def collecting_in(self, owner, name, thread=None):
        """Collect at the next call of a method, by the thread with this name. Return after that."""
        method = getattr(owner, name)

        def collect_and_call(*arguments):
            if thread is None or threading.current_thread().name.startswith(thread):
                self.collect()
            return method(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(owner, name, collect_and_call)
            yield
            assert self.is_collected.wait(WAIT)

    def work(self):
        self.orders.receive(WAIT)
        self.invoices.send("bad")

    def list_invoices(self):
        return [message.body for message in self.broker.queue("invoices").messages()]

    def take_returned_order(self):
        with jmsish.connect(self.url) as connection:
            wait_for(lambda: not self.session._core.transaction.has_work or self.session.is_closed)
            self.orders.close()
            return connection.create_session().create_consumer("orders").receive(WAIT).body


@pytest.fixture
def shop(broker):
    shop = Shop(broker, f"amqp://127.0.0.1:{broker.listen('127.0.0.1', 0).port}")
    yield shop
    shop.connection.close()


def under_the_lock(shop):
    shop.driver.call(shop.collect)


def under_the_lock_in_another_thread(shop):
    thread = threading.Thread(target=under_the_lock, args=[shop], daemon=True)
    thread.start()
    thread.join(WAIT)
    assert not thread.is_alive()


def under_the_harness_lock(shop):
    with shop.driver.lock:
        shop.collect()


def in_the_standby_thread(shop):
    with shop.collecting_in(shop.driver.core, "tick", "jmsish standby"):
        shop.driver._tick_at = 0.0
        shop.driver._interrupt_standby()


def in_the_reader(shop):
    with shop.collecting_in(shop.driver, "_recv"):
        shop.other.create_producer("other")


def in_the_writer(shop):
    with shop.collecting_in(shop.driver, "_to_real_time"):
        shop.other.create_producer("other")


def under_the_brokers_lock(shop):
    shop.broker._driver.call(shop.collect)


def in_the_brokers_thread(shop):
    with shop.collecting_in(shop.broker._driver, "process_backlog"):
        shop.other.create_producer("other")


def block(shop):
    with shop.session.transaction():
        yield shop.work()


def session(shop):
    with shop.session:
        yield shop.work()


def rollback(shop):
    try:
        yield shop.work()
    finally:
        shop.session.rollback()


def everything(shop):
    with shop.connection, shop.session, shop.orders, shop.invoices, shop.session.transaction():
        yield shop.work()


@pytest.mark.parametrize("generator", [block, session])
@pytest.mark.parametrize(
    "collect",
    [
        under_the_lock,
        under_the_lock_in_another_thread,
        under_the_harness_lock,
        in_the_standby_thread,
        in_the_reader,
        in_the_writer,
        under_the_brokers_lock,
        in_the_brokers_thread,
    ],
)
def test_collected_work_is_rolled_back_and_the_connection_goes_on(shop, generator, collect):
    shop.drop(generator)
    collect(shop)
    shop.other.create_producer("invoices").send("good")
    assert shop.take_returned_order() == "m1"
    assert shop.list_invoices() == ["good"]


@pytest.mark.parametrize("generator", [rollback, everything])
def test_other_ends_of_a_transaction_in_another_thread(shop, generator):
    shop.drop(generator)
    under_the_lock_in_another_thread(shop)
    assert shop.take_returned_order() == "m1"
    assert shop.list_invoices() == []


@pytest.mark.parametrize("collect", [under_the_brokers_lock, in_the_brokers_thread, in_the_standby_thread])
def test_rollback_in_a_thread_that_its_connection_needs(shop, collect):
    shop.drop(rollback)
    collect(shop)
    assert shop.take_returned_order() == "m1"
    assert shop.list_invoices() == []


def test_block_that_is_collected_in_another_connection_does_not_wait(shop, monkeypatch):
    handed_over = []
    monkeypatch.setattr("jmsish.sync.session_guard.hand_over", lambda function, _: handed_over.append(function))
    shop.drop(block)
    with jmsish.connect(shop.url) as other:
        other._driver.call(shop.collect)
    assert shop.session._core.transaction.has_work
    handed_over.pop()()
    assert shop.take_returned_order() == "m1"


def test_block_of_a_closed_session(shop):
    shop.drop(block)
    shop.session.close()
    under_the_lock_in_another_thread(shop)
    assert shop.take_returned_order() == "m1"


def test_next_block_commits_only_its_own_work(shop):
    shop.drop(block)
    under_the_lock(shop)
    wait_for(lambda: not shop.session._core.transaction.has_work)
    with shop.session.transaction():
        shop.invoices.send(shop.orders.receive(WAIT).body)
    assert shop.list_invoices() == ["m1"]


@pytest.mark.parametrize("generator", [block, rollback])
def test_commit_that_overtakes_the_rollback_fails(shop, generator, monkeypatch):
    monkeypatch.setattr("jmsish.sync.session_guard.hand_over", lambda *_: None)
    shop.drop(generator)
    under_the_lock(shop)
    with pytest.raises(jmsish.TransactionRolledBackError):
        shop.session.commit()
    with shop.session.transaction():
        shop.invoices.send(shop.orders.receive(WAIT).body)
    assert shop.list_invoices() == ["m1"]


def test_commit_fails_if_the_collection_has_interrupted_one_of_its_sends(shop):
    shop.drop(block)
    with shop.collecting_in(shop.invoices._core, "post"):
        shop.invoices.send("first half")
    shop.invoices.send("second half")
    with pytest.raises(jmsish.TransactionRolledBackError):
        shop.session.commit()
    assert shop.list_invoices() == []


def list_errors_of_a_collection(shop):
    """This is no fixture, because older releases of pytest replace the hook after a test's set-up."""
    errors = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "unraisablehook", lambda event: errors.append(event.exc_type))
        under_the_lock_in_another_thread(shop)
    return errors


def test_block_whose_generator_catches_the_exit_is_not_committed(shop):
    def catching(shop):
        with shop.session.transaction(), suppress(GeneratorExit):
            yield shop.work()

    shop.drop(catching)
    assert list_errors_of_a_collection(shop) == [jmsish.IllegalStateError]
    assert shop.take_returned_order() == "m1"
    assert shop.list_invoices() == []


@pytest.mark.parametrize("call", ["send", "receive", "acknowledge", "commit"])
def test_any_other_call_under_the_lock_raises(shop, call, monkeypatch):
    def calling(shop):
        message = shop.orders.receive(WAIT)
        calls = {
            "send": lambda: shop.invoices.send("bad"),
            "receive": shop.orders.receive_no_wait,
            "acknowledge": message.acknowledge,
            "commit": shop.session.commit,
        }
        try:
            yield
        finally:
            calls[call]()

    monkeypatch.setattr(threaded, "_HELD_SECONDS", 0.01)
    shop.drop(calling)
    assert list_errors_of_a_collection(shop) == [RuntimeError]
    shop.other.create_producer("invoices").send("good")
    assert shop.list_invoices() == ["good"]


def test_context_and_its_consumer_close(shop):
    context = jmsish.create_context(shop.url, session_mode=jmsish.AcknowledgeMode.TRANSACTED)

    def holding(shop):
        with context, context.create_consumer("other"), context.transaction():
            yield context.create_producer().send("invoices", "bad")

    shop.drop(holding)
    shop.driver = context._connection._driver
    under_the_lock_in_another_thread(shop)
    wait_for(lambda: context._connection.is_closed)
    assert shop.list_invoices() == []


@pytest.fixture
def template(shop):
    def holding(shop):
        with template.transaction() as transaction:
            yield transaction.send("invoices", "bad")

    with jmsish.JMSTemplate(shop.url, max_sessions=1, timeout=WAIT) as template:
        shop.drop(holding)
        shop.driver = template._resources().connection.get()._driver
        yield template


def test_template_lends_another_session_after_a_collected_block(shop, template):
    under_the_lock_in_another_thread(shop)
    with template.transaction() as transaction:
        transaction.send("invoices", "good")
    assert shop.list_invoices() == ["good"]


@pytest.mark.parametrize("method", ["__init__", "wait"])
def test_block_is_collected_in_a_thread_that_waits_for_its_session(shop, template, method):
    with shop.collecting_in(concurrency.Event, method), template.transaction() as transaction:
        transaction.send("invoices", "good")
    assert shop.list_invoices() == ["good"]


def test_template_closes(shop, template):
    def holding(shop):
        with template:
            yield

    shop.drop(holding)
    under_the_lock_in_another_thread(shop)
    wait_for(lambda: shop.driver.core.closed)
    assert shop.list_invoices() == []


def test_generator_that_is_closed_outside_the_driver_has_ended_at_once(shop):
    shop.drop(session)
    shop.collect()
    assert shop.session.is_closed


def test_callback_thread_must_not_wait_until_it_has_started(shop):
    answers = []

    def trace(*_):
        sys.settrace(None)
        answers.append(must_not_wait())

    previous = threading.gettrace()
    threading.settrace(trace)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(threads.threading.Thread, "start", start_and_join)
            threads.start_daemon(None, lambda: answers.append(must_not_wait()), "callbacks")
    finally:
        threading.settrace(previous)
    assert answers == [True, False]


def start_and_join(thread, start=threading.Thread.start):
    start(thread)
    thread.join(WAIT)


@pytest.mark.parametrize("closes", [False, True], ids=["open session", "closed session"])
def test_async_generator_is_rolled_back(broker, closes):
    asyncio.run(collect_async_generator(broker, closes))
    assert broker.queue("invoices").depth == 0


async def collect_async_generator(broker, closes):
    async def holding():
        async with session.transaction():
            await orders.receive()
            yield await invoices.send("bad")

    async with jmsish.aio.connect(broker.url) as connection:
        other = await connection.create_session()
        await (await other.create_producer("orders")).send("m1")
        session = await connection.create_session(transacted=True)
        orders = await session.create_consumer("orders", prefetch=0)
        invoices = await session.create_producer("invoices")
        cycle = [holding()]
        cycle.append(cycle)
        await anext(cycle[0])
        if closes:
            await session.close()
        del cycle
        await asyncio.to_thread(broker._driver.call, gc.collect)
        assert (await (await other.create_consumer("orders")).receive(WAIT)).body == "m1"
