"""Freezing exchanges while other threads and tasks publish, subscribe and change bindings."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

import jmsish
from jmsish import aio
from jmsish.embedded.freezing import Freeze
from jmsish.testing import VirtualClock
from tests.support.hurry import hurried
from tests.support.jms.api import Api, SyncApi
from tests.support.jms.blocking import wrap

TYPES = ["direct", "topic", "fanout", "headers"]


def async_context(api: Api, freeze: Freeze) -> Any:
    """Adapt a freeze to `async with` on either API."""
    return wrap(freeze) if isinstance(api, SyncApi) else freeze


class ExchangeEnv:
    """A broker with exchange x, bound to queue q1, and an unbound queue q2."""

    def __init__(self, api: Api, type: str = "direct", **settings: Any) -> None:
        self.api = api
        self.broker = api.start_broker(**settings)
        for name in ("q1", "q2"):
            self.broker.declare_queue(name)
        self.exchange = self.broker.declare_exchange("x", type)
        self.arguments = {"x-match": "all"} if type == "headers" else None
        self.exchange.bind("q1", "k", self.arguments)

    def freeze(self, **options: Any) -> Any:
        return async_context(self.api, self.exchange.freeze(**options))

    def swap(self, frozen: Any, old: str = "q1", new: str = "q2") -> None:
        assert frozen.unbind(old, "k")
        assert frozen.bind(new, "k", self.arguments)

    def bodies(self, queue: str) -> list[Any]:
        return [message.body for message in self.broker.queue(queue).messages()]

    async def producer(self, address: str = "x/k", **options: Any) -> aio.MessageProducer:
        connection = await self.api.connect(**options)
        session = await connection.create_session()
        return await session.create_producer(session.create_queue(address))

    async def wait_for_waiters(self, count: int = 1) -> None:
        await self.api.eventually(
            lambda: self.exchange.waiting == count, lambda: f"{count} waiters, got {self.exchange.waiting}"
        )


async def hold_freeze(env: ExchangeEnv, held: Any, release: Any, **options: Any) -> None:
    """Freeze the exchange, set `held` and wait for `release`."""
    async with env.freeze(**options):
        held.set()
        await release.wait()


class Event:
    """An event with the same interface for threads and tasks."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._event: Any = threading.Event() if isinstance(api, SyncApi) else asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self) -> None:
        if isinstance(self._api, SyncApi):
            assert self._event.wait(30)
        else:
            await asyncio.wait_for(self._event.wait(), 30)


@pytest.mark.parametrize("type", TYPES)
async def test_rebind_under_load_keeps_every_message_in_order(api: Api, type: str) -> None:
    env = ExchangeEnv(api, type)

    async def publish(name: str, producer: Any) -> None:
        for number in range(60):
            await producer.send(f"{name}:{number}")
            if number == 20:
                started[name].set()

    started = {name: Event(api) for name in ("a", "b", "c")}
    producers = {name: await env.producer() for name in started}
    tasks = [await api.spawn(publish(name, producer), name) for name, producer in producers.items()]
    for event in started.values():
        await event.wait()
    async with env.freeze(timeout=20) as frozen:
        env.swap(frozen)
        assert [binding.queue for binding in frozen.bindings()] == ["q2"]
    for task in tasks:
        await task
    first, second = env.bodies("q1"), env.bodies("q2")
    for name in started:
        published = [[body for body in bodies if body.startswith(name)] for bodies in (first, second)]
        assert published[0] + published[1] == [f"{name}:{number}" for number in range(60)]
        assert len(published[0]) >= 20


async def test_exception_discards_changes(api: Api) -> None:
    env = ExchangeEnv(api)
    with pytest.raises(ZeroDivisionError):
        async with env.freeze() as frozen:
            env.swap(frozen)
            raise ZeroDivisionError
    assert [binding.queue for binding in env.exchange.bindings()] == ["q1"] and not env.exchange.is_frozen


async def test_repeated_freezes_do_not_starve_publishers(api: Api) -> None:
    env = ExchangeEnv(api)
    producer = await env.producer()
    done = Event(api)
    finished = []

    async def publish() -> None:
        for number in range(20):
            await producer.send(f"m{number}")
        finished.append(True)
        done.set()

    async def freeze_repeatedly() -> None:
        while not finished:
            async with env.freeze():
                await api.yield_()

    freezers = [await api.spawn(freeze_repeatedly(), f"freezer {number}") for number in range(2)]
    task = await api.spawn(publish(), "publisher")
    await done.wait()
    await task
    for freezer in freezers:
        await freezer
    assert env.bodies("q1") == [f"m{number}" for number in range(20)]


async def test_other_destinations_are_unaffected(api: Api) -> None:
    env = ExchangeEnv(api)
    env.broker.declare_exchange("y", "fanout").bind("q2")
    connection = await api.connect()
    session = await connection.create_session()
    direct = await session.create_producer(session.create_queue("q1"))
    other = await session.create_producer(session.create_queue("y"))
    consumer = await session.create_consumer(session.create_queue("q1"))
    producer = await env.producer()
    async with env.freeze():
        task = await api.spawn(send_all(producer, "parked"), "publisher") if api.transport == "tcp" else None
        await direct.send("straight")
        await other.send("by y")
        received = await consumer.receive(30)
        assert received is not None and received.body == "straight"
    if task is not None:
        await task
    assert env.bodies("q2") == ["by y"]


async def send_all(producer: Any, *bodies: str) -> None:
    for body in bodies:
        await producer.send(body)


async def test_new_subscription_waits_for_thaw(api: Api) -> None:
    env = ExchangeEnv(api, "topic")
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    connection = await api.connect()
    session = await connection.create_session()

    async def subscribe() -> Any:
        return await session.create_consumer(session.create_topic("x"))

    task = await api.spawn(subscribe(), "subscriber")
    await env.wait_for_waiters(1)
    assert len(env.exchange.bindings()) == 1
    release.set()
    await holder
    consumer = await task
    assert len(env.exchange.bindings()) == 2
    producer = await env.producer("x/anything")
    await producer.send("m")
    received = await consumer.receive(30)
    assert received is not None and received.body == "m"


async def test_timed_out_subscription_leaves_no_queue(api: Api) -> None:
    env = ExchangeEnv(api, "topic")
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    connection = await api.connect()
    session = await connection.create_session()
    before = len(env.broker.queues())
    with hurried(connection, request_timeout=0.2), pytest.raises(jmsish.OperationTimeoutError):
        await session.create_consumer(session.create_topic("x"))
    await connection.close()
    release.set()
    await holder
    await api.eventually(lambda: not env.exchange.is_frozen, lambda: "the exchange to thaw")
    assert len(env.broker.queues()) == before and len(env.exchange.bindings()) == 1


async def test_second_freeze_times_out(api: Api) -> None:
    env = ExchangeEnv(api)
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    for timeout in (0, 0.05):
        with pytest.raises(jmsish.FreezeTimeoutError, match="'x'"):
            async with env.freeze(timeout=timeout):
                raise AssertionError("held twice")
    release.set()
    await holder
    async with env.freeze(timeout=0):
        pass
    assert not env.exchange.is_frozen


async def test_concurrent_change_waits_or_times_out(api: Api) -> None:
    env = ExchangeEnv(api)
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    # On asyncio a blocking call would stall the holder's loop, so it raises immediately.
    error = jmsish.FreezeTimeoutError if isinstance(api, SyncApi) else jmsish.IllegalStateError
    for change in (env.exchange.bind, env.exchange.unbind):
        with pytest.raises(error):
            change("q1", "k", timeout=0.05)
    with pytest.raises(error):
        env.exchange.rebind(add=[("q2", "k")], timeout=0.05)
    with pytest.raises(error):
        env.broker.delete_exchange("x", timeout=0.05)
    if isinstance(api, SyncApi):
        other = threading.Thread(target=lambda: env.exchange.bind("q2", "k"))
        other.start()
        await env.wait_for_waiters(1)
        release.set()
        other.join(30)
        await holder
        assert sorted(binding.queue for binding in env.exchange.bindings()) == ["q1", "q2"]
    else:
        other_task = asyncio.create_task(asyncio.to_thread(env.exchange.bind, "q2", "k"))
        await env.wait_for_waiters(1)
        release.set()
        assert await other_task is True
        await holder
    assert not env.exchange.is_frozen


async def test_freeze_expires_after_max_hold(api: Api) -> None:
    clock = VirtualClock()
    env = ExchangeEnv(api, clock=clock)
    producer = await env.producer()
    with pytest.raises(jmsish.FreezeExpiredError, match="5 s"):
        async with env.freeze(max_hold=5) as frozen:
            env.swap(frozen)
            clock.advance(5)
            assert not env.exchange.is_frozen
            await producer.send("m")
            with pytest.raises(jmsish.FreezeExpiredError):
                frozen.bindings()
    assert env.bodies("q1") == ["m"]


async def test_timed_out_send_is_routed_once(api: Api) -> None:
    env = ExchangeEnv(api)
    producer = await env.producer()
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    with hurried(api.connections[-1], send_timeout=0.2), pytest.raises(jmsish.OperationTimeoutError) as raised:
        await producer.send("m1")
    assert raised.value.outcome_unknown
    release.set()
    await holder
    await producer.send("m2")
    assert env.bodies("q1") == ["m1", "m2"]


@pytest.mark.parametrize("closing", ["producer", "session", "connection"])
async def test_close_discards_timed_out_send_without_waiting(api: Api, closing: str) -> None:
    env = ExchangeEnv(api)
    connection = await api.connect(send_timeout=0.2, close_timeout=None)
    session = await connection.create_session()
    producer = await session.create_producer(session.create_queue("x"))
    release, held = Event(api), Event(api)
    holder = await api.spawn(hold_freeze(env, held, release), "holder")
    await held.wait()
    with pytest.raises(jmsish.OperationTimeoutError):
        await producer.send("m1")
    await {"producer": producer, "session": session, "connection": connection}[closing].close()
    release.set()
    await holder
    await connection.close()
    assert env.bodies("q1") == []


async def test_opposite_freeze_order_does_not_deadlock(api: Api) -> None:
    env = ExchangeEnv(api)
    env.broker.declare_exchange("y", "fanout")

    async def freeze_both(*names: str) -> int:
        for _ in range(50):
            async with async_context(api, env.broker.freeze(*names, timeout=30)) as frozen:
                assert frozen.names == names
                await api.yield_()
        return 1

    tasks = [await api.spawn(freeze_both(*names), "/".join(names)) for names in (("x", "y"), ("y", "x"), ("x", "y"))]
    assert sum([await task for task in tasks]) == 3


async def test_several_exchanges_change_atomically(api: Api) -> None:
    env = ExchangeEnv(api)
    y = env.broker.declare_exchange("y", "fanout")
    async with async_context(api, env.broker.freeze("y", "x")) as frozen:
        frozen.exchange("x").unbind("q1", "k")
        frozen.exchange("y").bind("q1")
        with pytest.raises(ValueError, match="several exchanges"):
            frozen.bindings()
        with pytest.raises(ValueError, match="not among"):
            frozen.exchange("amq.topic")
    assert env.exchange.bindings() == [] and [binding.queue for binding in y.bindings()] == ["q1"]


async def test_nested_freeze(api: Api) -> None:
    env = ExchangeEnv(api)
    async with env.freeze() as outer:
        async with env.freeze() as inner:
            env.swap(inner)
        assert env.exchange.is_frozen and [binding.queue for binding in env.exchange.bindings()] == ["q1"]
        assert [binding.queue for binding in outer.bindings()] == ["q2"]
        with pytest.raises(KeyError):
            async with env.freeze() as failing:
                failing.unbind("q2", "k")
                raise KeyError
    assert [binding.queue for binding in env.exchange.bindings()] == ["q2"]


async def test_holder_cannot_change_exchange_directly(api: Api) -> None:
    env = ExchangeEnv(api)
    async with env.freeze():
        for change in (
            lambda: env.exchange.bind("q2"),
            lambda: env.exchange.unbind("q1", "k"),
            lambda: env.exchange.rebind(),
        ):
            with pytest.raises(jmsish.FreezeReentryError, match="'x'"):
                change()
    assert env.exchange.bind("q2") is True


async def test_holder_publishes_to_frozen_exchange(api: Api) -> None:
    env = ExchangeEnv(api)
    env.broker.declare_exchange("upstream", "fanout").bind_exchange("x", "")
    connection = await api.connect()
    session = await connection.create_session()
    producers = [
        await session.create_producer(session.create_queue("x/k")),
        await session.create_producer(session.create_topic("x/k")),
        await session.create_producer(session.create_queue("upstream")),
    ]
    anonymous = await session.create_producer(None)
    unfrozen = await session.create_producer(session.create_queue("q2"))
    # The broker can identify the holder only in memory. Over TCP the message waits like any other.
    error = jmsish.FreezeReentryError if api.transport == "vm" else jmsish.OperationTimeoutError
    async with env.freeze():
        for producer in producers[:2]:
            with hurried(connection, send_timeout=0.2), pytest.raises(error):
                await producer.send("m")
        with hurried(connection, send_timeout=0.2), pytest.raises(error):
            await anonymous.send("m", destination=session.create_queue("x/k"))
        if api.transport == "vm":
            with pytest.raises(error, match="'x'"):
                await producers[2].send("m")
        await unfrozen.send("elsewhere")
    await producers[0].send("after")
    assert env.bodies("q1") == (["after"] if api.transport == "vm" else ["m", "m", "m", "after"])
    assert env.bodies("q2") == ["elsewhere"]


async def test_freeze_of_dead_holder_is_released(api: Api) -> None:
    env = ExchangeEnv(api)
    producer = await env.producer()

    async def enter_and_die() -> None:
        frozen = await env.freeze().__aenter__()
        env.swap(frozen)

    await (await api.spawn(enter_and_die(), "holder"))
    assert env.exchange.is_frozen
    if isinstance(api, SyncApi):
        for thread in threading.enumerate():
            if thread.name == "holder":
                thread.join(30)
    await producer.send("m")
    assert env.bodies("q1") == ["m"] and not env.exchange.is_frozen


async def test_cancellation_or_thread_exit_releases_freeze(api: Api) -> None:
    env = ExchangeEnv(api)
    release, held = Event(api), Event(api)
    if isinstance(api, SyncApi):

        async def fail() -> None:
            async with env.freeze() as frozen:
                env.swap(frozen)
                raise SystemExit

        with pytest.raises(SystemExit):
            await (await api.spawn(fail(), "holder"))
        assert not env.exchange.is_frozen and [binding.queue for binding in env.exchange.bindings()] == ["q1"]
        return
    holder = asyncio.create_task(hold_freeze(env, held, release))
    await held.wait()
    waiting = asyncio.create_task(hold_freeze(env, Event(api), release))
    await env.wait_for_waiters(1)
    waiting.cancel()  # Still waiting to enter.
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert env.exchange.waiting == 0 and env.exchange.is_frozen
    holder.cancel()  # Already inside the block.
    with pytest.raises(asyncio.CancelledError):
        await holder
    assert not env.exchange.is_frozen


async def test_broker_stop_during_freeze(api: Api) -> None:
    env = ExchangeEnv(api)
    producer = await env.producer()
    errors: list[BaseException] = []

    async def publish() -> None:
        try:
            await producer.send("m")
        except jmsish.JMSError as error:
            errors.append(error)

    with pytest.raises(jmsish.FreezeExpiredError, match="stopped"):
        async with env.freeze():
            if api.transport == "tcp" or isinstance(api, SyncApi):
                task = await api.spawn(publish(), "publisher")
                await env.wait_for_waiters(1)
            else:
                task = None
            env.broker.stop()
            if task is not None:
                await task
    if task is not None:
        assert isinstance(errors[0], (jmsish.SendRejectedError, jmsish.ConnectionLostError))
    assert env.bodies("q1") == []


async def test_holder_can_delete_the_exchange(api: Api) -> None:
    env = ExchangeEnv(api)
    async with env.freeze():
        env.broker.delete_exchange("x")
    with pytest.raises(jmsish.InvalidDestinationError):
        env.broker.exchange("x")


async def test_commit_waits_only_for_sends_during_freeze(api: Api) -> None:
    env = ExchangeEnv(api)
    connection = await api.connect()
    session = await connection.create_session(transacted=True)
    producer = await session.create_producer(session.create_queue("x/k"))
    await producer.send("before")
    await api.barrier()  # Transacted sends are batched, so make sure that this one has arrived.
    release, held = Event(api), Event(api)

    async def swapping() -> None:
        async with env.freeze() as frozen:
            env.swap(frozen)
            held.set()
            await release.wait()

    holder = await api.spawn(swapping(), "holder")
    await held.wait()
    await session.commit()
    assert env.bodies("q1") == ["before"]
    await producer.send("during")

    async def commit() -> None:
        await session.commit()

    task = await api.spawn(commit(), "committer")
    await env.wait_for_waiters(1)
    assert not task.done()
    release.set()
    await holder
    await task
    assert env.bodies("q1") == ["before"] and env.bodies("q2") == ["during"]


async def test_freeze_is_single_use(api: Api) -> None:
    env = ExchangeEnv(api)
    freeze = env.freeze()
    with pytest.raises(jmsish.IllegalStateError, match="before the block"):
        freeze.bindings()
    async with freeze:
        pass
    with pytest.raises(jmsish.IllegalStateError, match="one block"):
        async with freeze:
            pass
    with pytest.raises(jmsish.IllegalStateError):
        freeze.bind("q2")


async def test_invalid_arguments(api: Api) -> None:
    env = ExchangeEnv(api)
    for wrong in ({"timeout": -1}, {"max_hold": 0}, {"max_hold": -1}):
        with pytest.raises(ValueError, match=next(iter(wrong))):
            env.exchange.freeze(**wrong)
    for wrong_type in ({"timeout": "1"}, {"max_hold": True}):
        with pytest.raises(TypeError, match=next(iter(wrong_type))):
            env.exchange.freeze(**wrong_type)
    with pytest.raises(ValueError, match="at least one"):
        env.broker.freeze()
    with pytest.raises(jmsish.InvalidDestinationError, match="'nowhere'"):
        async with async_context(api, env.broker.freeze("x", "nowhere")):
            pass
    async with env.freeze() as frozen:
        with pytest.raises(jmsish.InvalidDestinationError):
            frozen.bind("nowhere")
        with pytest.raises(ValueError, match="qpid"):
            frozen.bind("q2", "k", {"qpid.exclusive": 1})
        with pytest.raises(jmsish.InvalidDestinationError):
            frozen.rebind(add=[("q2", "k"), ("nowhere", "k")])
        assert len(frozen.bindings()) == 1
    assert not env.exchange.is_frozen
