"""The qpidd emulation has the faults that the client works around."""

import pytest

from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Target
from tests.support.broker.pubsub import applied_filters, condition, durable, look_up, no_local, subscriber
from tests.support.broker.world import World


@pytest.fixture
def world():
    return World(profile="qpidd")


def has_subscription(world):
    return bool(list(world.broker.nodes.subscriptions))


def test_coordinator_answers_with_an_empty_target(world):
    controller = world.connect().controller()
    assert controller.link.remote_target == Target()
    assert controller.commit(controller.declare()) is None


@pytest.mark.parametrize("timeout", [0, 100])
def test_detach_deletes_a_durable_subscription_without_a_timeout(world, timeout):
    durable(world.connect(), topic="amq.topic", timeout=timeout).detach(closed=False)
    assert has_subscription(world) is bool(timeout)


@pytest.mark.parametrize("timeout", [0, 1])
def test_subscription_without_a_timeout_outlives_its_connection(world, timeout):
    peer = world.connect()
    subscriber(peer, "amq.topic", timeout=timeout)
    peer.close()
    world.advance(3)
    assert has_subscription(world) is not bool(timeout)


@pytest.mark.parametrize("address", [None, "amq.direct"])
def test_message_that_goes_nowhere_is_accepted(world, address):
    sender = world.connect().sender(target=Target(address=address, capabilities=("REJECT_UNROUTABLE",)))
    assert sender.send_payload(encode_message(properties=[None, None, "missing"], body=(AMQP_VALUE, "a"))) == [ACCEPTED]


def test_no_local_is_not_confirmed(world):
    assert list(applied_filters(subscriber(world.connect(), "amq.topic", filter=no_local()))) == [
        "default-subject-filter"
    ]


def test_link_without_a_source_is_refused(world):
    assert condition(look_up(world.connect())) == "amqp:precondition-failed"
