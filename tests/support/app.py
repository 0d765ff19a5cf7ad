"""Runs the asyncio Worker and JMSTemplate behind a blocking interface, so that one test covers both APIs."""

import asyncio
import ctypes
import inspect
import json
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import jmsish.aio
from jmsish.app.sync.worker.unit import Unit
from jmsish.client.producer import ClientProducer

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
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.005)
    return result


def hold_gil(seconds):
    """Stop every thread of the process, as a long call into a C extension does."""
    if sys.platform == "win32":
        ctypes.PyDLL("kernel32").Sleep(int(1000 * seconds))
    else:
        ctypes.PyDLL(None).poll(None, 0, int(1000 * seconds))


def take(url, queue, count=1):
    """Receive `count` messages, and check that no other follows."""
    with jmsish.connect(url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        messages = [consumer.receive(TIMEOUT) for _ in range(count)]
        assert all(messages) and consumer.receive_no_wait() is None
        return messages


def take_bodies(url, queue, count=1):
    return [message.body for message in take(url, queue, count)]


@contextmanager
def restart_after_crashes(*arguments, **options):
    """Run `crashing_worker.py`, again after each crash. Enter the block once it has dead-lettered a message."""
    command = [sys.executable, Path(__file__).with_name("crashing_worker.py"), *arguments, json.dumps(options)]
    for _ in range(60):  # Artemis counts a first delivery that ends in a crash only about every other time
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            watchdog = threading.Timer(TIMEOUT, process.kill)
            watchdog.start()
            try:
                if process.stdout.readline():
                    yield
                    return
                process.wait()
            finally:
                watchdog.cancel()
                process.terminate()
        assert process.returncode == 70, "the worker neither crashed nor dead-lettered a message"
    raise AssertionError("the worker keeps crashing")


def record_waits(monkeypatch):
    """Return a list that gets an entry whenever a threaded worker has waited before it tries a message again."""
    waits, wait = [], Unit._back_off
    monkeypatch.setattr(Unit, "_back_off", lambda *arguments: waits.append(wait(*arguments)))
    return waits


def record_producers(monkeypatch):
    """Return the list of the destinations of all producers that are created from now on."""
    destinations = []

    def record(producer, session, destination, create=ClientProducer.__init__):
        destinations.append(destination)
        create(producer, session, destination)

    monkeypatch.setattr(ClientProducer, "__init__", record)
    return destinations


def run_until(worker, **counts):
    """Run a worker until each named counter of its health has reached the given value."""
    with worker:
        wait_for(lambda: all(getattr(worker.health, name) >= count for name, count in counts.items()))
