import threading

from jmsish.app.sync.worker import task_pool
from jmsish.app.sync.worker.task_pool import TaskPool
from tests.support.app import TIMEOUT


def test_slow_calls_get_a_task_each():
    meeting = threading.Barrier(8, timeout=TIMEOUT)
    met = []
    pool = TaskPool(lambda item: met.append(meeting.wait()), 8, "test")
    pool.submit(range(16))
    pool.close()
    assert sorted(met) == sorted([*range(8)] * 2)


def test_pool_never_has_more_tasks_than_its_size():
    threads, items = set(), []

    def record(item):
        threads.add(threading.current_thread())
        items.append(item)

    pool = TaskPool(record, 2, "test")
    for start in range(0, 1000, 10):
        pool.submit(range(start, start + 10))
    pool.close()
    assert sorted(items) == list(range(1000)) and len(threads) <= 2


def test_caller_makes_the_calls_if_no_thread_can_be_started(monkeypatch):
    def refuse(function, name):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(task_pool, "Task", refuse)
    items = []
    TaskPool(items.append, 2, "test").submit("abc")
    assert items == ["a", "b", "c"]
