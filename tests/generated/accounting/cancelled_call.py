"""Middleware that cancels calls under the inbox, on a system's database, with its API and flow."""

import asyncio
import threading

import jmsish
from tests.support.app import TIMEOUT, take_bodies, wait_for


def outlast_cancelled_calls(system):
    """Every third message's first call is cancelled after its send. A plain handler goes on, and a coroutine ends."""
    names = [str(number) for number in range(9)]
    source, target, dead = (system.declare(f"cancelled.{purpose}") for purpose in ("in", "out", "dead"))
    has_sent, is_cancelled = ({name: threading.Event() for name in names[::3]} for _ in range(2))
    finished = set()

    def is_due(name):
        return name in is_cancelled and not is_cancelled[name].is_set()

    async def cancel_once(context, call_next):
        name = context.message.body
        if not is_due(name):
            return await call_next()
        call = asyncio.ensure_future(call_next())
        await asyncio.to_thread(wait_for, lambda: has_sent[name].is_set() or call.done())
        if call.done():  # another call has kept the database busy
            return await call
        call.cancel()
        await asyncio.wait([call])
        is_cancelled[name].set()
        raise TimeoutError

    def handle(name: str, context):
        context.send(target, name)
        if is_due(name):
            has_sent[name].set()
            assert is_cancelled[name].wait(TIMEOUT)

    async def handle_async(name: str, context):
        context.send(target, name)
        if is_due(name):
            has_sent[name].set()
            await asyncio.Future()

    worker = system.create_worker(is_exposed=False)
    middleware = [cancel_once, system.database.inbox]
    register = worker.listener(source, middleware=middleware, dead_letter=dead, backoff=0.01, **system.flow)
    register(handle_async if system.features.api == "coroutines" else handle)
    worker.observer(lambda context, error: error is None and finished.add(context.message.body))
    with worker, jmsish.JMSTemplate(system.url) as jms:
        for name in names:
            jms.send(source, name)
        wait_for(lambda: len(finished) == len(names))
    wait_for(lambda: not system.database.query("SELECT id FROM jmsish_outbox"))
    assert all(each.is_set() for each in is_cancelled.values())
    assert sorted(take_bodies(system.url, target, len(names))) == names
