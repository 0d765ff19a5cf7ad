"""Registering a listener checks it against only a few others, and still finds every conflict at once."""

import random

import pytest

import jmsish
from jmsish.app import routing

URL = "amqp://localhost"


def handle(body): ...


def register_queue(worker, number):
    worker.listener(f"q{number}")(handle)


def register_type(worker, number):
    worker.listener("q", type=str(number))(handle)


def include_subscription(worker, number):
    listeners = jmsish.Listeners()
    listeners.listener("topic://t", subscription=str(number), shared=True)(handle)
    worker.include(listeners)


@pytest.mark.parametrize("register", [register_queue, register_type, include_subscription])
def test_work_is_linear(register, monkeypatch):
    checked, create = [], routing.Listener
    monkeypatch.setattr(routing, "Listener", lambda *arguments: checked.append(1) or create(*arguments))
    worker = jmsish.Worker(URL)
    for number in range(100):
        register(worker, number)
    assert 100 <= len(checked) <= 300


def choose_listener(rng):
    options = {"type": rng.choice([None, None, None, "a", "b", "c"]), "concurrency": rng.choice([1, 1, 1, 2])}
    if rng.random() < 0.4:
        return rng.choice("pq"), options
    subscription = {"subscription": rng.choice("xy"), "shared": True, "durable": rng.random() < 0.5}
    return f"topic://{rng.choice('tu')}", options | subscription | {"retry": rng.choice(["hold", "requeue"])}


def is_refused(function, *arguments):
    try:
        function(*arguments)
    except ValueError:
        return True
    return False


def test_conflicts_are_those_that_a_check_of_all_listeners_finds():
    rng, verdicts = random.Random(1), set()
    for _ in range(60):
        worker = jmsish.Worker(URL)
        for _ in range(15):
            (destination, options), new = choose_listener(rng), jmsish.Listeners()
            new.listener(destination, **options)(handle)
            expected = is_refused(worker._combine, [*worker._all_listeners(), *new._all_listeners()])
            if rng.random() < 0.5:
                assert is_refused(worker.include, new) == expected
            else:
                assert is_refused(worker.listener(destination, **options), handle) == expected
            verdicts.add(expected)
    assert verdicts == {True, False}
