"""Load the examples into the test's process, and make their calls fail."""

import importlib.util
import sys

import jmsish
from jmsish.testing import cut
from tests.support.docs.pages import ROOT

FAULTS = ("exception", "lost connection")


class InjectedError(Exception):
    """A failure of the application's own code."""


def load_example(name, monkeypatch):
    """Return a fresh module for a script in `examples`."""
    spec = importlib.util.spec_from_file_location("example", ROOT / "examples" / f"{name}.py")
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "example", module)
    spec.loader.exec_module(module)
    return module


def cause(fault, link):
    """Raise, or cut the connection of a producer or consumer."""
    if fault == "exception":
        raise InjectedError
    cut(link._session._connection)


def fail_after_send(monkeypatch, queue, faults):
    """Cause one of the faults after each threaded send to the queue. Return the list of those still to come."""
    remaining = list(faults)
    send = jmsish.MessageProducer.send

    def send_and_fail(producer, *args, **kwargs):
        send(producer, *args, **kwargs)
        destination = kwargs.get("destination") or producer.destination
        if remaining and getattr(destination, "name", destination) == queue:
            cause(remaining.pop(0), producer)

    monkeypatch.setattr(jmsish.MessageProducer, "send", send_and_fail)
    return remaining


def skip_idle_wait(monkeypatch):
    """End a loop as soon as its queue is empty. The examples wait a second or two, for a distant broker."""
    receive = jmsish.MessageConsumer.receive
    receive_many = jmsish.MessageConsumer.receive_many

    def receive_at_once(consumer, timeout=None):
        return receive(consumer, 0 if timeout in (1, 2) else timeout)

    def receive_many_at_once(consumer, max_messages, timeout=None, **keywords):
        return receive_many(consumer, max_messages, 0 if timeout in (1, 2) else timeout, **keywords)

    monkeypatch.setattr(jmsish.MessageConsumer, "receive", receive_at_once)
    monkeypatch.setattr(jmsish.MessageConsumer, "receive_many", receive_many_at_once)
