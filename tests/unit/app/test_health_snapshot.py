"""Reading a worker's health must not crash the interpreter.

Before Python 3.12, an allocation can start a garbage collection, whose finalizers let other threads run. That can
happen in the middle of `a + b`, `a[:]`, `a.copy()` or `tuple(a)`, after the length of the list has been read.
"""

import pytest

from tests.support.programs import run_program

PROGRAM = """
import gc, threading
import jmsish

started, finished = threading.Event(), threading.Event()
with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as jms:
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders")
    def handle(order: str):
        started.set()
        finished.wait()

    jms.send("orders", "lamp")
    with worker:
        started.wait()
        jobs = worker._supervisor.units[0]._jobs
        [job] = jobs
        counts = set()
        gc.callbacks.append(lambda phase, info: jobs.clear())  # as the unit's thread does after a commit
        for threshold in range(1, 50):
            gc.collect(0)
            unused = [[] for _ in range(100)]  # a list from the free list starts no collection
            gc.collect(0)
            jobs[:] = [job] * 1000
            gc.set_threshold(threshold)
            counts.add(worker.health.listeners[0].in_flight)
            gc.set_threshold(700)
            del unused
        gc.callbacks.pop()
        jobs[:] = [job]
        finished.set()
assert counts <= {0, 1000}, counts
"""


@pytest.mark.slow
def test_unit_can_finish_its_messages_during_a_read():
    run_program(PROGRAM)
