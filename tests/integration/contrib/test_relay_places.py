"""Each kind of refusal, at each place of a batch, in both orders. The relay sets aside only the guilty rows."""

import itertools
import time
from collections import Counter

import pytest

import jmsish
from jmsish.codec.conditions import DECODE_ERROR, INVALID_FIELD, MESSAGE_SIZE_EXCEEDED, NOT_FOUND, NOT_IMPLEMENTED
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected
from jmsish.contrib import decode_row
from jmsish.contrib.relay import group_sender, loop, sender
from tests.support.app import wait_for
from tests.support.outbox.scripted_broker import ScriptedBroker
from tests.support.scenarios.outbox.relay_scenarios import intercept

pytestmark = [pytest.mark.safety, pytest.mark.parametrize("order", ["all", "group"])]

ROWS = "a1 b1 a2 c1 a3 b2 a4 a5 c2".split()
"""The letter is the group. Group c has a destination of its own, and group a is large enough for a transaction."""
TOO_LARGE = AmqpError(MESSAGE_SIZE_EXCEEDED)


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    for module in (loop, group_sender):
        monkeypatch.setattr(module, "_MIN_RETRY_DELAY", 0.001)
        monkeypatch.setattr(module, "_MAX_RETRY_DELAY", 0.005)


def store(project, large=(), size=100_000, missing=(), nowhere="missing"):
    with project.transaction() as send:
        for name in ROWS:
            destination = nowhere if name in missing else "audit" if name[0] == "c" else "orders"
            # The relay has a short cut for plain text, which a correlation ID rules out.
            options = {"properties": {"JMSXGroupID": name[0]}, "correlation_id": name if name[1] in "13" else None}
            send(destination, name.ljust(size * (name in large)), **options)


def check(project, order, arrived, set_aside, may_repeat=False):
    assert [decode_row(row).body[:2] for row in project.stored_rows()] == set_aside
    arrived = [body[:2] for body in (dict.fromkeys(arrived) if may_repeat else arrived)]
    if order == "group":
        arrived.sort(key=lambda name: name[0])
    assert arrived == [name for name in (ROWS if order == "all" else sorted(ROWS)) if name not in set_aside]


LASTING = {
    "too large": lambda link: Rejected(TOO_LARGE),
    "detach": lambda link: link.detach(error=TOO_LARGE),
    "end": lambda link: link.session.end(TOO_LARGE),
    "close": lambda link: link.session.engine.close(TOO_LARGE),
    "decode error": lambda link: link.session.engine.close(AmqpError(DECODE_ERROR)),
}
BRIEF = {
    "full": lambda link: Rejected(None),
    "missing": lambda link: Rejected(AmqpError(NOT_FOUND)),
    "invalid close": lambda link: link.session.engine.close(AmqpError(INVALID_FIELD)),
    "unsupported close": lambda link: link.session.engine.close(AmqpError(NOT_IMPLEMENTED)),
    "decode error": LASTING["decode error"],
}


@pytest.mark.parametrize("guilty", [["a1", "a2"], ["b1", "c2"]], ids="+".join)
@pytest.mark.parametrize("fault", LASTING)
def test_lasting_refusal_sets_aside_only_its_own_row(project, order, fault, guilty):
    store(project, large=guilty)
    with ScriptedBroker(lambda send: LASTING[fault](send.link) if send.body[:2] in guilty else ACCEPTED) as broker:
        with project.relay(broker.url, order=order, profile="solace", batch_size=6):
            wait_for(lambda: project.waiting == 0)
    check(project, order, broker.accepted, guilty, may_repeat=order == "group" and fault != "too large")


@pytest.mark.parametrize("refused", [["a1", "a2"], ["b1", "c1", "a5"]], ids="+".join)
@pytest.mark.parametrize("fault", BRIEF)
def test_one_refusal_for_each_of_several_rows_sets_none_aside(project, monkeypatch, order, fault, refused):
    # An error that ends the connection says nothing about a row, even without a grace period.
    monkeypatch.setattr(sender, "MISSING_GRACE", 3600 if fault == "missing" else 0)
    tries = Counter()

    def refuse_first_try(send):
        tries[name := send.body[:2]] += 1
        return BRIEF[fault](send.link) if name in refused and tries[name] == 1 else ACCEPTED

    store(project, large=refused)
    with ScriptedBroker(refuse_first_try) as broker:
        with project.relay(broker.url, order=order, profile="solace", batch_size=6):
            wait_for(lambda: project.waiting == 0)
    check(project, order, broker.accepted, [], may_repeat=order == "group" and fault not in ("full", "missing"))


def test_closes_that_are_not_consecutive_do_not_show_that_a_row_is_too_large(project, order):
    refusals = [BRIEF[name] for name in ("decode error", "full", "decode error")]
    project.send("orders", "a".ljust(100_000))
    with ScriptedBroker(lambda send: refusals.pop()(send.link) if refusals else ACCEPTED) as broker:
        with project.relay(broker.url, order=order, profile="solace"):
            wait_for(lambda: project.waiting == 0)
    assert (len(broker.accepted), project.errors) == (1, [])


@pytest.mark.parametrize("scheme", ["queue", "topic"])
def test_row_without_a_binding_is_set_aside_unless_it_is_for_a_topic(project, order, scheme):
    unbound = ["a1", "a3", "c2"]
    store(project, missing=unbound, nowhere=f"{scheme}:///exchanges/amq.direct/unbound")
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
        queues = [broker.declare_queue(name) for name in ("orders", "audit")]
        with project.relay(broker.url, order=order):
            wait_for(lambda: project.waiting == 0)
        arrived = [message.body for queue in queues for message in queue.messages()]
    assert [decode_row(row).body for row in project.stored_rows()] == (unbound if scheme == "queue" else [])
    assert sorted(arrived, key=lambda name: name[0]) == sorted(set(ROWS) - set(unbound))


def test_rows_that_are_due_together_keep_their_order_if_a_move_has_failed(project, monkeypatch, order):
    now, moves = time.time(), itertools.count()
    monkeypatch.setattr(time, "time", lambda: now)
    project.send("orders", *"abcd", delivery_delay=60, properties={"JMSXGroupID": "g"})
    with ScriptedBroker() as broker:
        relay = project.relay(broker.url, order=order, profile="rabbitmq", batch_size=2)
        with intercept(relay, "delay_rows", lambda move, *arguments: move(*arguments) if next(moves) else 1 / 0):
            wait_for(lambda: project.waiting == 0)
            now += 120
            wait_for(lambda: not project.stored_rows())
    assert broker.accepted == [*"abcd"]


@pytest.mark.parametrize("guilty", [["a1"], ["a3", "c2"]], ids="+".join)
@pytest.mark.parametrize("fault", ["large", "missing"])
@pytest.mark.parametrize("query", ["delete_rows", "set_aside"])
def test_failed_transaction_and_failed_query_repeat_no_row(project, monkeypatch, order, fault, guilty, query):
    monkeypatch.setattr(sender, "MISSING_GRACE", 0.01)
    failures = [OSError("the database is down")]

    def fail_once(original, *arguments):
        if failures:
            raise failures.pop()
        return original(*arguments)

    store(project, size=3000, **{fault: guilty})
    config = {"policy": {"auto_create": False, "max_message_size": 2000}, "queues": {"orders": {}, "audit": {}}}
    with jmsish.EmbeddedBroker(config=config) as broker:
        with intercept(project.relay(broker.url, order=order), query, fail_once):
            wait_for(lambda: project.waiting == 0)
        arrived = [message.body for name in ("orders", "audit") for message in broker.queue(name).messages()]
    check(project, "group", arrived, guilty)
