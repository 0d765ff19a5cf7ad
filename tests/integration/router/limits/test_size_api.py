"""Router size limits through the public API, in memory and over TCP."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from itertools import count

import pytest

import jmsish
from jmsish import EmbeddedBroker, SendRejectedError, aio
from jmsish.testing import RouterNetwork
from tests.support.router.clients import (
    EXCEEDED,
    TIMEOUT,
    Client,
    assert_forced,
    clients,
    denied,
    received,
    too_large,
    wait_for_all_routes,
)
from tests.support.router.sizes import ALLOWED, BLOCKED, LIMITS, TOPOLOGY

_addresses = count(1)


class Deployment:
    """Four routers with a broker behind INT.B."""

    def __init__(self, transport: str) -> None:
        self.transport = transport
        self.broker = EmbeddedBroker()
        self.broker.start()
        url = self.broker.url if transport == "vm" else self.broker.listen().url
        self.network = RouterNetwork(
            TOPOLOGY, limits=LIMITS, transport=transport, multicast=("news",), routes={"oversize": ("INT.B", url)}
        )
        self.network.start()

    def address(self, kind: str = "orders") -> str:
        """Return an unused address."""
        return f"{kind}.{next(_addresses)}"

    def stop(self) -> None:
        self.network.stop()
        self.broker.stop()


@pytest.fixture(scope="module", params=["vm", "tcp"])
def deployment(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    created = Deployment(request.param)
    try:
        yield created
    finally:
        created.stop()


@pytest.fixture
def net(deployment: Deployment) -> RouterNetwork:
    """Return the network once any uplink closed by an earlier test has reconnected."""
    deployment.network.wait()
    return deployment.network


@pytest.mark.parametrize(("sending", "receiving", "size"), BLOCKED, ids=lambda value: str(value))
def test_oversized_message_is_rejected(
    deployment: Deployment, net: RouterNetwork, sending: str, receiving: str, size: int
) -> None:
    address = deployment.address()
    before = denied(net)
    with clients(net, receiving, sending) as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at=sending)
        producer = sender.producer(address)
        producer.send(*["x" * size] * 10)
        outcomes = producer.wait_for_outcomes()
        assert_forced(sender)
        assert len(too_large(outcomes)) >= 1
        assert all(outcomes), "nothing is accepted"
        assert received(consumer, 0) == []
        assert not receiver.errors
    after = denied(net)
    if sending == "EB1" and receiving != "EB1":
        # INT.B has a smaller limit and may reject the message before EB1 does.
        assert after.pop("INT.B") - before.pop("INT.B") in (0, 1)
    assert after == {**before, sending: before[sending] + 1}


@pytest.mark.parametrize(("sending", "receiving", "size"), ALLOWED, ids=lambda value: str(value))
def test_message_within_limit_is_delivered(
    deployment: Deployment, net: RouterNetwork, sending: str, receiving: str, size: int
) -> None:
    address = deployment.address()
    with clients(net, receiving, sending) as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at=sending)
        producer = sender.producer(address)
        producer.send(*["x" * (size - 200)] * 10)
        assert [len(body) for body in received(consumer, 10)] == [size - 200] * 10
        assert producer.wait_for_outcomes() == [None] * 10
        assert not sender.errors


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_standalone_broker_supports_2_gib_limit(transport: str) -> None:
    with EmbeddedBroker(config={"policy": {"max_message_size": 1 << 31}}) as broker:
        client = Client(broker.url if transport == "vm" else broker.listen().url)
        consumer, producer = client.consumer("orders"), client.producer("orders")
        assert producer.limit == 1 << 31
        producer.send(*["x" * 200] * 10)
        assert received(consumer, 10) == ["x" * 200] * 10
        assert producer.wait_for_outcomes() == [None] * 10
        client.close()


@pytest.mark.parametrize("receiving", ["INT.B", "EA1"])
def test_interior_checks_edge_uplink(deployment: Deployment, net: RouterNetwork, receiving: str) -> None:
    address = deployment.address()
    before = denied(net)
    with clients(net, receiving, "EB1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EB1")
        producer = sender.producer(address)
        producer.send(*["x" * 199_600] * 10)
        outcomes = producer.wait_for_outcomes()
        # More than one only if the uplink reconnects before all messages are sent.
        refused = len(too_large(outcomes))
        assert refused >= 1, outcomes
        assert all(outcomes), "all are settled, and none is accepted"
        assert received(consumer, 0) == []
        assert not sender.errors
        assert denied(net) == {**before, "INT.B": before["INT.B"] + refused}
        net.wait()
        net.wait_for_address(address, at="EB1")
        producer.send("small")  # on the original link
        assert received(consumer, 1) == ["small"]
        assert producer.wait_for_outcomes()[10:] == [None]


def test_message_exceeds_edge_and_interior_limits(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    with clients(net, "INT.B", "EB1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EB1")
        producer = sender.producer(address)
        producer.send(*["x" * 200_200] * 10)
        outcomes = producer.wait_for_outcomes()
        assert_forced(sender)
        assert len(too_large(outcomes)) >= 1 and all(outcomes)
        assert received(consumer, 0) == []


def test_multicast_reaches_only_routers_within_limit(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address("news")
    before = denied(net)
    with clients(net, *LIMITS, "EB1") as (*receivers, sender):
        consumers = [receiver.consumer(address) for receiver in receivers]
        wait_for_all_routes(net, address)
        producer = sender.producer(address)
        producer.send(*["x" * 199_600] * 10)
        assert received(consumers[-1], 10) == ["x" * 199_600] * 10
        outcomes = producer.wait_for_outcomes()
        assert outcomes == [None] * 10
        assert [received(consumer, 0) for consumer in consumers[:-1]] == [[]] * 3
        assert not sender.errors
    after = denied(net)
    assert after.pop("INT.B") > before.pop("INT.B")
    assert after == before


@pytest.mark.parametrize(("sending", "size"), [("EA1", 50_200), ("INT.A", 100_200)])
def test_oversized_multicast_is_rejected_at_ingress(
    deployment: Deployment, net: RouterNetwork, sending: str, size: int
) -> None:
    address = deployment.address("news")
    before = denied(net)
    with clients(net, *LIMITS, sending) as (*receivers, sender):
        consumers = [receiver.consumer(address) for receiver in receivers]
        net.wait_for_address(address)
        producer = sender.producer(address)
        producer.send(*["x" * size] * 10)
        outcomes = producer.wait_for_outcomes()
        assert_forced(sender)
        assert len(too_large(outcomes)) >= 1 and all(outcomes)
        assert [received(consumer, 0) for consumer in consumers] == [[]] * 4
    assert denied(net) == {**before, sending: before[sending] + 1}


def test_limit_applies_to_link_routes(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address("oversize")
    with clients(net, "EB1") as (sender,):
        producer = sender.producer(address)
        producer.send(*["x" * 200_200] * 10)
        outcomes = producer.wait_for_outcomes()
        assert_forced(sender)
        assert len(too_large(outcomes)) >= 1 and all(outcomes)
    assert deployment.broker.queue(address).depth == 0
    with clients(net, "EB1") as (sender,):
        producer = sender.producer(address)
        producer.send("small")
        assert producer.wait_for_outcomes() == [None]
    assert deployment.broker.queue(address).depth == 1


def test_link_route_announces_smallest_limit_on_path(deployment: Deployment, net: RouterNetwork) -> None:
    """The attach travels end to end, so the ingress router can enforce that limit."""
    address = deployment.address("oversize")
    before = denied(net)
    with clients(net, "EB1") as (sender,):
        producer = sender.producer(address)
        assert producer.limit == LIMITS["INT.B"]
        producer.send(*["x" * 199_600] * 10)
        outcomes = producer.wait_for_outcomes()
        assert len(too_large(outcomes)) >= 1 and all(outcomes)
        assert_forced(sender)
    assert denied(net) == {**before, "EB1": before["EB1"] + 1}  # the shared uplink stays open
    assert deployment.broker.queue(address).depth == 0


# --- edge cases


@pytest.mark.parametrize("sending", list(LIMITS))
def test_client_enforces_announced_limit(deployment: Deployment, net: RouterNetwork, sending: str) -> None:
    address = deployment.address()
    with clients(net, "INT.B", sending) as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at=sending)
        producer = sender.session.create_producer(sender.destination(address))
        assert producer.max_message_size == LIMITS[sending]
        with pytest.raises(SendRejectedError) as failed:
            producer.send("x" * LIMITS[sending])
        assert failed.value.condition == EXCEEDED
        producer.send("small", on_completion=lambda message, error: None)
        assert received(consumer, 1) == ["small"]
        assert not sender.errors


@pytest.mark.parametrize("over", [0, 1])
def test_limit_is_exact(deployment: Deployment, net: RouterNetwork, over: int) -> None:
    address = deployment.address()
    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        probe = sender.session.create_producer(sender.destination(address))
        with pytest.raises(SendRejectedError) as failed:
            probe.send("x" * 50_000)
        assert failed.value.info is not None
        body = "x" * (100_000 - failed.value.info["message-size"] + over)
        producer = sender.producer(address)
        producer.send(body)
        if over:
            assert len(too_large(producer.wait_for_outcomes())) == 1
            assert_forced(sender)
        assert received(consumer, 1 - over) == [body] * (1 - over)
        if not over:
            assert producer.wait_for_outcomes() == [None]


def test_properties_count_too(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        producer = sender.producer(address)
        producer.send("x", properties={"note": "y" * 50_000})
        assert len(too_large(producer.wait_for_outcomes())) == 1
        assert_forced(sender)
        assert received(consumer, 0) == []


def test_oversized_presettled_message_closes_connection(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        producer = sender.producer(address)
        producer.raw.send("x" * 50_200, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
        assert_forced(sender)
        assert received(consumer, 0) == []


def test_anonymous_relay_has_the_limit_too(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        producer = sender.producer(None)
        producer.send("small", destination=sender.destination(address))
        assert received(consumer, 1) == ["small"]
        with pytest.raises(SendRejectedError) as failed:
            producer.raw.send("x" * 50_200, destination=sender.destination(address))
        assert failed.value.condition == EXCEEDED and failed.value.info is not None
        assert failed.value.info["max-message-size"] == 50_000
        assert not sender.errors


def test_oversized_message_closes_other_sessions(deployment: Deployment, net: RouterNetwork) -> None:
    address, other = deployment.address(), deployment.address()
    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumers = receiver.consumer(address), receiver.consumer(other)
        for each in (address, other):
            net.wait_for_address(each, at="EA1")
        session = sender.connection.create_session()
        second = session.create_producer(session.create_queue(other))
        second.send("before", on_completion=lambda message, error: None)
        assert received(consumers[1], 1) == ["before"]
        sender.producer(address).send("x" * 50_200)
        assert_forced(sender)
        with pytest.raises(jmsish.JMSError):
            second.send("after")
        assert received(consumers[1], 0) == []


def test_new_connection_sends_the_next_message(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    with clients(net, "EB1", "EA1", "EA1") as (receiver, first, second):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        first.producer(address).send("x" * 50_200)
        assert_forced(first)
        producer = second.producer(address)
        producer.send("small")
        assert received(consumer, 1) == ["small"]
        assert producer.wait_for_outcomes() == [None]


def test_endless_stream_is_rejected_at_limit(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()
    produced = 0

    def pieces() -> Iterator[bytes]:
        nonlocal produced
        while True:
            produced += 10_000
            yield bytes(10_000)

    with clients(net, "EB1", "EA1") as (receiver, sender):
        consumer = receiver.consumer(address)
        net.wait_for_address(address, at="EA1")
        producer = sender.producer(address)
        with pytest.raises(jmsish.JMSError):
            producer.raw.send(stream=pieces())
        assert_forced(sender)
        assert received(consumer, 0) == []


def test_oversized_message_rolls_back_transaction(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address("oversize")
    with clients(net, "EA1") as (client,):
        session = client.connection.create_session(transacted=True)
        producer = session.create_producer(session.create_queue(address))
        producer.send("first")
        producer._core.link.remote = replace(producer._core.link.remote, max_message_size=0)
        with pytest.raises(jmsish.JMSError) as failed:
            producer.send("x" * 50_200)
            session.commit()
        assert "Message size exceeded" in str(failed.value)
    with clients(net, "EA1") as (client,):
        producer = client.producer(address)
        producer.send("second")
        assert producer.wait_for_outcomes() == [None]
        assert received(client.consumer(address), 1) == ["second"]


def test_asyncio_client(deployment: Deployment, net: RouterNetwork) -> None:
    address = deployment.address()

    async def scenario() -> None:
        async with aio.connect(net["EB1"].url) as far, aio.connect(net["EA1"].url) as near:
            session = await far.create_session()
            consumer = await session.create_consumer(session.create_queue(address))
            await far.start()
            net.wait_for_address(address, at="EA1")
            session = await near.create_session()
            producer = await session.create_producer(session.create_queue(address))
            sending = asyncio.create_task(producer.send("small"))
            message = await consumer.receive(TIMEOUT)
            assert message is not None and message.body == "small"
            await sending
            link = producer._core.link
            link.remote = replace(link.remote, max_message_size=0)
            with pytest.raises(SendRejectedError) as failed:
                await producer.send("x" * 50_200)
            assert failed.value.condition == EXCEEDED

    asyncio.run(asyncio.wait_for(scenario(), TIMEOUT))


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_neighbours_authenticate_by_router_id(transport: str) -> None:
    """This lets policy assign them to a group."""
    config = {"users": {"alice": {"password": "secret"}}}
    with RouterNetwork("EA1-INT.A-INT.B", transport=transport, configs={"INT.A": config, "INT.B": config}) as network:
        assert [each.identity for each in network["INT.A"].connections() if each.container_id == "EA1"] == ["EA1"]
        with jmsish.connect(network["INT.B"].url, username="alice", password="secret"):
            pass
        network.kill("INT.A")
        network.revive("INT.A")
        network.wait()
    assert list(config["users"]) == ["alice"], "the caller's configuration was modified"
