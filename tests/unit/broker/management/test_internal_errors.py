"""A bug in a management operation gets status 500 and a logged traceback. Bad requests still get 400."""

import pytest

from jmsish.broker.exchanges.changeset import ChangeSet
from jmsish.broker.management.entities import QueueEntity
from jmsish.broker.management.operations import process_request
from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.admission import Admission
from jmsish.codec.message import ReceivedMessage
from tests.support.broker.management import NODE, manage, manage_as, request
from tests.support.broker.world import World

LONG_PATTERN = ".".join("a" * 300)


@pytest.fixture
def world():
    return World({"queues": {"q": {}}, "exchanges": {"e": {"type": "topic"}}})


def break_method(monkeypatch, owner, name, error_type):
    def buggy_method(*args, **kwargs):
        raise error_type("a private detail")

    monkeypatch.setattr(owner, name, buggy_method)


@pytest.mark.parametrize("error_type", [TypeError, ValueError, KeyError])
@pytest.mark.parametrize(
    ("owner", "method", "arguments", "name"),
    [
        (Queue, "purge", ("PURGE", "queue"), "q"),
        (NodeRegistry, "declare", ("CREATE", "queue"), "new"),
        (QueueEntity, "describe", ("QUERY", NODE), None),
        (ChangeSet, "bind", ("BIND", "exchange", {"queue": "q"}), "e"),
        (Admission, "put_vhost", ("CREATE", "vhost"), "v"),
    ],
)
def test_bug_is_answered_and_logged(world, monkeypatch, caplog, owner, method, arguments, name, error_type):
    break_method(monkeypatch, owner, method, error_type)
    status, description, _ = manage(world, *arguments, name=name)
    assert (status, description) == (500, f"internal error ({error_type.__name__}); see the broker's log")
    assert "in buggy_method" in caplog.text


def test_bug_in_an_operation_that_waited_is_answered(world, monkeypatch, caplog):
    holder = world.connect()
    lease = manage_as(holder, "FREEZE", "exchange", name="e")[2]["lease"]
    break_method(monkeypatch, ChangeSet, "bind", AttributeError)
    _, response = process_request(world.broker, request("BIND", "exchange", {"queue": "q"}, name="e"))
    assert not response.done()
    manage_as(holder, "CANCEL", "exchange", {"lease": lease}, name="e")
    world.run()
    assert ReceivedMessage(response.result(0)).application_properties()["statusCode"] == 500
    assert "in buggy_method" in caplog.text


@pytest.mark.parametrize(
    ("operation", "kind", "name", "body"),
    [
        ("CREATE", "queue", "$management", {}),
        ("CREATE", "queue", "new", {"durable": 5}),
        ("UPDATE", "queue", "q", {"max_messages": "9" * 5000}),
        ("REDIRECT", "queue", "q", {"target": "q"}),
        ("CREATE", "topic", "a/b", {}),
        ("DELETE", "topic", "amq.topic", {}),
        ("DELETE", "exchange", "amq.direct", {}),
        ("UPDATE", "exchange", "e", {"alternate": 5}),
        ("UPDATE", "exchange", "e", {"alternate": "e"}),
        ("UNBIND", "exchange", "e", {"queue": "q", "key": LONG_PATTERN}),
        ("unbind", "exchange", "e", {"queue": "q", "key": LONG_PATTERN}),
        ("UPDATE", "binding", None, {"exchange": "e", "queue": "q", "key": LONG_PATTERN}),
        ("READ", "binding", f"e/q/{LONG_PATTERN}", {}),
        ("CREATE", "vhost", "v", {"groups": '{"g": {"users": ["\\ud800"]}}'}),
    ],
    ids=lambda value: str(value)[:20],
)
def test_bad_request_is_not_an_internal_error(world, caplog, operation, kind, name, body):
    assert manage(world, operation, kind, body, name=name)[0] == 400
    assert not caplog.records
