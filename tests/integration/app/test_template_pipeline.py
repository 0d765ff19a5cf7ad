"""``JMSTemplate.transaction(pipeline=True)``, and the failures that a request reports."""

import sys
from uuid import UUID

import pytest

import jmsish
from tests.support.app import TIMEOUT, take_bodies
from tests.support.delay_proxy import DelayProxy

BODIES = [f"m{number}" for number in range(10)]


def send_all(jms, **options):
    with jms.transaction(**options) as transaction:
        for body in BODIES:
            transaction.send("q", body)


@pytest.mark.skipif(sys.platform != "linux", reason="the proxy reads /proc")
@pytest.mark.parametrize("profile", [None, "artemis"])
def test_ten_pipelined_sends_take_two_round_trips(app, profile):
    counts = []
    with jmsish.EmbeddedBroker(profile=profile) as broker, DelayProxy(broker.listen().port) as proxy:
        with app.JMSTemplate(proxy.url, timeout=TIMEOUT) as jms:
            send_all(jms)
            for options in ({"pipeline": True}, {}):
                with proxy.counting() as counted:
                    send_all(jms, **options)
                counts.append(counted.round_trips)
        assert take_bodies(broker.url, "q", 30) == BODIES * 3
    assert counts == [2, 11]


@pytest.mark.parametrize("profile", [None, "artemis", "activemq"])
def test_a_refused_pipelined_send_fails_the_whole_commit(app, profile):
    with jmsish.EmbeddedBroker(profile=profile) as broker, app.JMSTemplate(broker.url, timeout=TIMEOUT) as jms:
        other, full = broker.declare_queue("other"), broker.declare_queue("full", max_messages=1, overflow="reject")
        jms.send("full", "first")
        with pytest.raises(jmsish.TransactionRolledBackError), jms.transaction(pipeline=True) as transaction:
            for name in ("other", "full", "other"):
                transaction.send(name, "undone")
        assert (other.depth, full.depth) == (0, 1)
        send_all(jms, pipeline=True)
        assert take_bodies(broker.url, "q", 10) == BODIES


def test_an_exception_rolls_pipelined_sends_back(jms, broker):
    with pytest.raises(KeyError), jms.transaction(pipeline=True) as transaction:
        transaction.send("q", "undone")
        raise KeyError
    jms.send("q", "next")
    assert take_bodies(broker.url, "q", 1) == ["next"]


def test_a_failed_handler_raises_remote_error_in_the_requester(jms, worker):
    @worker.listener("prices", max_attempts=1, reply_errors=True)
    def price(sku: str):
        raise LookupError(f"no price for {sku}")

    with worker, pytest.raises(jmsish.RemoteError) as caught:
        jms.request("prices", "A")
    assert (caught.value.type, caught.value.text) == ("LookupError", "no price for A")


def test_a_handler_can_refuse_a_request_without_a_dead_letter(jms, worker):
    @worker.listener("prices")
    def price(sku: str):
        refusal = jmsish.TextMessage(f"no price for {sku}")
        refusal.properties["jmsish_remote_error"] = "UnknownProduct"
        return refusal

    with worker, pytest.raises(jmsish.RemoteError) as caught:
        jms.request("prices", "A")
    assert (caught.value.type, caught.value.text) == ("UnknownProduct", "no price for A")
    assert (worker.health.failures, worker.health.dead_lettered) == (0, 0)


@pytest.mark.parametrize("chosen", ["order-17", "ID:17", UUID(int=17), 17, b"17"], ids=repr)
def test_a_reply_may_be_correlated_by_a_chosen_message_id(jms, worker, chosen):
    @worker.listener("prices")
    def price(request: jmsish.Message, context):
        context.send(request.jms_reply_to, request.jms_type, correlation_id=request.jms_message_id)

    with worker:
        assert jms.request("prices", "A", message_id=chosen, type="query").text == "query"
