"""Connections that nobody closes, because they have failed or belong to another process."""

import subprocess
import sys
import threading
import weakref

import pytest

import jmsish
from jmsish import aio
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.simulated import Node, count_alive, settle, simulated

pytestmark = pytest.mark.usefixtures("_frozen_heap")

# The child exits normally. Like uWSGI, the C library forks without Python's hooks.
FORK = """
import asyncio, ctypes, os, sys, warnings
import jmsish, jmsish.aio

sys.setswitchinterval(1000)  # A thread that asks for the GIL during the fork would be awaited for ever in the child.
if sys.argv[2] == "aio":
    template, run = jmsish.aio.JMSTemplate(sys.argv[1]), asyncio.new_event_loop().run_until_complete
else:
    template, run = jmsish.JMSTemplate(sys.argv[1]), lambda result: result
run(template.send("orders", "before"))
warnings.filterwarnings("ignore", "This process .* is multi-threaded")
if (os if sys.argv[3] == "with hooks" else ctypes.PyDLL(None)).fork():
    os.wait()
    run(template.send("orders", "after"))
"""


def test_lost_threaded_connection_is_freed():
    with jmsish.EmbeddedBroker() as broker:
        connection = jmsish.connect(broker.url)
        threads = []
        connection.exception_listener = lambda error, owner=connection: threads.append(threading.current_thread())
        jmsish.testing.cut(connection)
        references = [weakref.ref(connection._core)]
        del connection
        wait_for(lambda: threads and not threads[0].is_alive())
        wait_for(lambda: count_alive(references) == 0)


@simulated
async def test_lost_asyncio_connection_is_freed():
    node = Node()
    connection = await aio.connect(node.url)
    node.cut()
    await settle()
    references = [weakref.ref(connection._core)]
    del connection
    assert count_alive(references) == 0


@pytest.mark.skipif(sys.platform != "linux", reason="calls fork in the C library")
@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("fork", ["with hooks", "without hooks"])
def test_forked_child_leaves_the_connection_alone(api, fork):
    with jmsish.EmbeddedBroker() as broker:
        command = [sys.executable, "-c", FORK, broker.listen().url, api, fork]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        assert (result.returncode, result.stderr) == (0, "")
        assert take_bodies(broker.url, "orders", 2) == ["before", "after"]


def test_connection_that_is_left_open_on_a_stopped_loop_is_closed_quietly():
    with jmsish.EmbeddedBroker() as broker:
        program = "import asyncio, sys, jmsish; jms = jmsish.aio.JMSTemplate(sys.argv[1]);"
        program += "asyncio.new_event_loop().run_until_complete(jms.send('orders', 'lamp'))"
        command = [sys.executable, "-c", program, broker.listen().url]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        assert (result.returncode, result.stderr) == (0, "")
