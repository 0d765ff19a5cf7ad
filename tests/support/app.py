"""Runs the asyncio Worker and JMSTemplate behind a blocking interface, so that one test covers both APIs."""

import asyncio
import inspect
import threading
import time
from contextlib import contextmanager
from types import SimpleNamespace

import jmsish.aio

TIMEOUT = 60


class _Blocking:
    def __init__(self, target, loop):
        self._target = target
        self._loop = loop

    def _resolve(self, result):
        if inspect.iscoroutine(result):
            result = asyncio.run_coroutine_threadsafe(result, self._loop).result(2 * TIMEOUT)
        if hasattr(result, "__aenter__") or isinstance(result, jmsish.aio.TemplateTransaction):
            return _Blocking(result, self._loop)
        return result

    def __getattr__(self, name):
        member = getattr(self._target, name)
        return (lambda *args, **kwargs: self._resolve(member(*args, **kwargs))) if callable(member) else member

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *exc_info):
        return self.__aexit__(*exc_info)


@contextmanager
def blocking_api(name):
    """Yield an object with the `Worker` and `JMSTemplate` of the API "sync" or "aio"."""
    if name == "sync":
        yield jmsish
        return
    state, finished = SimpleNamespace(loop=None), asyncio.Event()

    async def serve():
        state.loop = asyncio.get_running_loop()
        await finished.wait()

    thread = threading.Thread(target=asyncio.run, args=[serve()], daemon=True)
    thread.start()
    wait_for(lambda: state.loop)
    try:
        yield _Blocking(jmsish.aio, state.loop)
    finally:
        state.loop.call_soon_threadsafe(finished.set)
        thread.join(TIMEOUT)


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.005)


def take(url, queue, count=1):
    """Receive `count` messages, and check that no other follows."""
    with jmsish.connect(url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        messages = [consumer.receive(TIMEOUT) for _ in range(count)]
        assert all(messages) and consumer.receive_no_wait() is None
        return messages


def take_bodies(url, queue, count=1):
    return [message.body for message in take(url, queue, count)]
