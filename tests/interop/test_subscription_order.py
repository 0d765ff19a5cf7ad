"""Two processes on an unshared subscription keep each group's order through kills and deployments."""

import itertools
import os
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers, wait_until

KILLS = int(os.environ.get("JMSISH_ORDER_KILLS", "1"))
"""The number of kills in each test, of which each is followed by a deployment."""
GROUPS, BETWEEN_INCIDENTS = 5, 80

WORKER = """
import asyncio, os, random, sys, time
import jmsish.aio

url, name, path, api = sys.argv[1:]
worker = (jmsish.aio if api == "aio" else jmsish).Worker(url, client_id=name, declare=True)
running = set()

@worker.listener(jmsish.Topic(name), subscription=name, durable=True, concurrency=4)
def handle(number: int):
    running.add(number)
    time.sleep(random.Random(number).uniform(0, 0.03))
    with open(path, "a") as calls:
        calls.write(f"{number} {os.getpid()} {len(running)}\\n")
    running.remove(number)

async def main():
    async with worker:
        await asyncio.to_thread(input, "started\\n")

if api == "aio":
    asyncio.run(main())
else:
    with worker:
        input("started\\n")
"""

pytestmark = pytest.mark.timeout(600 + 20 * KILLS)


class Call(NamedTuple):
    number: int
    pid: int
    running: int


def check_order(url, path, api, backlog):
    """Replace the active process again and again, while a sender stays `backlog` messages ahead of it."""
    name, workers, has_finished = f"s{uuid.uuid4().hex[:10]}", {}, threading.Event()
    path.touch()

    def read_calls():
        return [Call(*map(int, line.split())) for line in path.read_text().split("\n")[:-1]]

    def start_worker():
        command = [sys.executable, "-c", WORKER, url, name, path, api]
        process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        assert process.stdout.readline()
        workers[process.pid] = process

    def publish():
        with jmsish.JMSTemplate(url, timeout=TIMEOUT) as jms:
            for number in itertools.count():
                while number >= path.read_bytes().count(b"\n") + backlog and not has_finished.is_set():
                    has_finished.wait(0.005)
                if has_finished.is_set():
                    return number
                jms.send(jmsish.Topic(name), json=number, properties={"JMSXGroupID": str(number // 2 % GROUPS)})

    def take_active_worker():
        """Start a second worker, let the active one make progress beside it, and return the active one."""
        start_worker()
        goal = len(read_calls()) + BETWEEN_INCIDENTS
        wait_until(lambda: path.read_bytes().count(b"\n") >= goal, "progress")
        return workers.pop(read_calls()[-1].pid)

    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(has_finished.set)
        start_worker()
        sender = pool.submit(publish)
        for _ in range(KILLS):
            take_active_worker().kill()
            replaced = take_active_worker()
            replaced.communicate(b"\n", TIMEOUT)
            assert replaced.returncode == 0
        has_finished.set()
        sent = sender.result()
        wait_until(lambda: len({call.number for call in read_calls()}) == sent, "the last message")

    calls = read_calls()
    assert max(call.running for call in calls) > 1
    for group in range(GROUPS):
        # A kill repeats the calls whose acknowledgements it has lost, which the inbox would skip.
        firsts = dict.fromkeys(call.number for call in calls if call.number // 2 % GROUPS == group)
        assert list(firsts) == sorted(firsts)
    turns = [pid for pid, _ in itertools.groupby(call.pid for call in calls)]
    assert len(turns) == len(set(turns)), "two processes were active at once"


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(
    ("api", "backlog"),
    [
        ("sync", 200),
        *(pytest.param(*each, marks=pytest.mark.extended) for each in [("aio", 200), ("sync", 6), ("aio", 6)]),
    ],
)
def test_order_on_rabbitmq(server, tmp_path, api, backlog):
    check_order(server.url, tmp_path / "calls", api, backlog)


@pytest.mark.extended
def test_order_on_the_emulation(tmp_path):
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
        check_order(broker.listen().url, tmp_path / "calls", "aio", backlog=6)
