"""The frames that create and delete temporary destinations."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.consumer import ClientConsumer
from jmsish.client.producer import ClientProducer
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.destination import Destination, Queue, TemporaryQueue, TemporaryTopic, Topic
from jmsish.engine.link import Link
from jmsish.errors import IllegalStateError, InvalidDestinationError, JMSError, ResourceAllocationError
from jmsish.modes import AcknowledgeMode
from jmsish.types import Described
from tests.support.protocol.peer import Peer


class Harness:
    """A client session on a scripted broker that assigns addresses to dynamic nodes."""

    def __init__(self, **options: Any) -> None:
        self.peer = Peer(**options)
        self.session = self.peer.session(AcknowledgeMode.AUTO)
        self.senders: list[Link] = []
        self.peer.answer_attach = self.accept_attach

    def accept_attach(self, link: Link) -> None:
        target = link.remote_target
        if isinstance(target, Target) and target.dynamic:
            self.senders.append(link)
            link.attach(target=Target(address=f"node-{len(self.senders)}", capabilities=target.capabilities))
        else:
            link.attach()

    def create(self, topic: bool = False) -> Destination:
        return self.peer.run(self.peer.core.temporary.create(topic))  # type: ignore[no-any-return]

    def consume(self, destination: Destination) -> ClientConsumer:
        consumer = ClientConsumer(self.session, destination, prefetch=1)
        self.peer.run(self.session.add_consumer(consumer))
        return consumer

    def sent(self, name: str) -> list[Any]:
        return [frame for frame in self.peer.frames if frame.name == name]


@pytest.mark.parametrize("topic", [False, True])
def test_temporary_destination_is_a_dynamic_target(topic: bool) -> None:
    harness = Harness()
    created = harness.create(topic)
    assert created == (TemporaryTopic("node-1") if topic else TemporaryQueue("node-1"))
    (link,) = harness.senders
    target = link.remote_target
    assert isinstance(target, Target)
    kind = "temporary-topic" if topic else "temporary-queue"
    assert f"{kind}-creator" in link.name
    assert (target.address, target.dynamic, target.durable, target.expiry_policy) == (None, True, 0, "link-detach")
    assert target.capabilities == (kind,)
    policy = (target.dynamic_node_properties or {}).get("lifetime-policy")
    assert isinstance(policy, Described) and policy.descriptor == 0x2B
    harness.create(topic)
    assert len(harness.sent("begin")) == 2, "expected the application's session and one internal session"


def test_refused_creation_raises() -> None:
    harness = Harness()
    harness.peer.answer_attach = lambda link: link.refuse(AmqpError("amqp:resource-limit-exceeded", "enough"))
    with pytest.raises(ResourceAllocationError, match="enough"):
        harness.create()
    harness.peer.answer_attach = harness.accept_attach
    assert harness.create() == TemporaryQueue("node-1")


def test_delete_closes_the_creating_link() -> None:
    harness = Harness()
    created = harness.create()
    consumer = harness.consume(created)
    with pytest.raises(IllegalStateError, match="1 consumer"):
        harness.peer.run(harness.peer.core.temporary.delete(created))
    assert not harness.sent("detach")
    harness.peer.run(consumer.close())
    for _ in range(2):
        harness.peer.run(harness.peer.core.temporary.delete(created))
    closed = [frame for frame in harness.sent("detach") if frame.channel == harness.sent("begin")[1].channel]
    assert [frame.closed for frame in closed] == [True]
    with pytest.raises(InvalidDestinationError):
        harness.consume(created)


def test_delete_raises_the_detach_error() -> None:
    harness = Harness()
    created = harness.create()
    harness.peer.answer_close = lambda link: AmqpError("amqp:resource-locked", "in use")
    with pytest.raises(JMSError, match="in use"):
        harness.peer.run(harness.peer.core.temporary.delete(created))


def test_delete_is_a_no_op_after_the_broker_deleted_it() -> None:
    harness = Harness()
    created = harness.create()
    harness.senders[0].detach(closed=True, error=AmqpError("amqp:resource-deleted", "by an administrator"))
    harness.peer.pump()
    harness.peer.run(harness.peer.core.temporary.delete(created))
    assert harness.create() == TemporaryQueue("node-2")


def test_end_of_internal_session_invalidates_destinations() -> None:
    harness = Harness()
    created = harness.create()
    harness.senders[0].session.end(AmqpError("amqp:internal-error", "oh"))
    harness.peer.pump()
    with pytest.raises(InvalidDestinationError):
        harness.consume(created)
    assert harness.create() == TemporaryQueue("node-2")
    assert len(harness.sent("begin")) == 3


def test_prefix_is_added_once_and_not_to_temporary_names() -> None:
    harness = Harness()
    harness.peer.core.prefixes = ("queue://", "topic://")
    created = [harness.create(), harness.create(topic=True)]
    expected = {
        Queue("q"): "queue://q",
        Topic("t"): "topic://t",
        Queue("queue://q"): "queue://q",
        Queue("topic://t"): "queue://topic://t",
        created[0]: "node-1",
        created[1]: "node-2",
    }
    for destination, address in expected.items():
        harness.consume(destination)
        source = harness.peer.links[-1].remote_source
        assert isinstance(source, Source) and source.address == address
        assert source.capabilities[0] == destination.capability
        producer = ClientProducer(harness.session, destination)
        harness.peer.run(producer.attach())
        assert producer.link is not None and isinstance(producer.link.remote_target, Target)
        assert producer.link.remote_target.address == address
        assert producer.link.remote_target.capabilities == (destination.capability,)
