"""The manual's advice for order across processes on Artemis: two workers on an exclusive queue, killed in turn."""

import os
import subprocess
import sys
import uuid
from contextlib import ExitStack

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers, wait_until

KILLS = int(os.environ.get("JMSISH_ORDER_KILLS", "3"))
"""The number of kills in each test. `tox -e order` raises it."""
GROUPS, BACKLOG, BETWEEN_KILLS = 12, 400, 60

WORKER = """
import os, sys, threading, time
import jmsish

url, queue, batch_size = sys.argv[1:]
worker = jmsish.Worker(url)

@worker.listener(queue, concurrency=4, batch_size=batch_size)
def handle(number: int, context):
    time.sleep(0.005)
    context.send(f"{queue}.done", json=[number, os.getpid(), threading.get_ident()])

with worker:
    print(flush=True)
    sys.stdin.read()
"""

pytestmark = pytest.mark.timeout(600 + 10 * KILLS)


@on_brokers("artemis")
@pytest.mark.parametrize("batch_size", ["shared", pytest.param("auto", marks=pytest.mark.extended)])
def test_kills_do_not_reorder_an_exclusive_queue(server, connection, batch_size):
    queue, workers, results, sent = f"q{uuid.uuid4().hex[:10]}", {}, [], 0

    def start_worker():
        command = [sys.executable, "-c", WORKER, server.url, queue, batch_size]
        process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        assert process.stdout.readline()
        workers[process.pid] = process

    def top_up():
        nonlocal sent
        with jms.transaction(pipeline=True) as transaction:
            while sent < len(results) + BACKLOG:
                transaction.send(queue, json=sent, properties={"JMSXGroupID": str(sent % GROUPS)})
                sent += 1

    def collect(timeout=TIMEOUT):
        if (message := done.receive(timeout)) is not None:
            results.append(message.json())
        return message

    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms, ExitStack() as stack:
        jms.declare_queue(queue, exclusive_consumer=True)
        done = connection.create_session().create_consumer(f"{queue}.done")
        for _ in range(KILLS):
            while len(workers) < 2:
                start_worker()
            while collect(0):
                pass
            top_up()
            for _ in range(BETWEEN_KILLS):
                assert collect()
            while results[-1][1] not in workers:
                assert collect()
            workers.pop(results[-1][1]).kill()
        while len(results) < sent:
            assert collect()
        wait_until(lambda: jms.queue_info(queue).acquired == 0, "the last commit")

    numbers = [number for number, _, _ in results]
    for group in range(GROUPS):
        assert [number for number in numbers if number % GROUPS == group] == list(range(group, sent, GROUPS))
    first_process = {unit for _, pid, unit in results if pid == results[0][1]}
    assert len(first_process) > 1 if batch_size == "shared" else len(first_process) == 1
