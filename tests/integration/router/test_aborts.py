"""Truncated and aborted messages do not affect the messages that follow them."""

from __future__ import annotations

import pytest

from jmsish import EmbeddedBroker
from jmsish.testing import RouterNetwork
from jmsish.testing.network import NetworkRouter
from tests.support.router.clients import clients, received, wait_for_all_routes
from tests.support.router.raw import RawClient, expect_abort, head, raw_clients, text

PARTS = (head(1_000_000), *[bytes(4000)] * 12)
"""Enough of a large message for the router to start forwarding it."""
TEN = [f"ten {number}" for number in range(10)]


def abandon(sender: RawClient, how: str) -> None:
    """Abandon a partly sent message."""
    if how == "abort":
        sender.abort()
    elif how == "detach":
        sender.send_frame("detach", handle=0, closed=True)
    elif how == "end":
        sender.send_frame("end")
    elif how == "close":
        sender.send_frame("close")
    else:
        sender.transport.drop()


@pytest.mark.parametrize("how", ["cut", "detach", "end", "close", "abort"])
@pytest.mark.parametrize("topology", ["INT.A", "INT.A-INT.B", "EA1-INT.A-INT.B-EB1"])
def test_truncated_message_is_aborted_at_receiver(transport: str, topology: str, how: str) -> None:
    with RouterNetwork(topology, transport=transport) as network:
        near, far = list(network.routers)[0], list(network.routers)[-1]
        with raw_clients(network[far].url, network[near].url, network[near].url) as (receiver, sender, other):
            receiver.receiver("orders", 100)
            network.wait_for_address("orders", at=near)
            sender.sender("orders")
            other.sender("orders")
            sender.post(text("short"))
            assert receiver.read_message() == text("short")
            sender.begin_message(*PARTS)
            began = receiver.read_transfer(more=True)
            assert began.payload.startswith(head(1_000_000))
            abandon(sender, how)
            expect_abort(receiver)
            survivor = sender if how == "abort" else other
            for batch in (TEN, ["short"], TEN, ["short"]):
                for body in batch:
                    survivor.post(text(body))
                assert [receiver.read_message() for _ in batch] == [text(body) for body in batch]
            receiver.accept(0, 100)
            assert survivor.outcome_of(1) == "accepted"


@pytest.mark.parametrize("how", ["cut", "detach", "end", "close", "abort"])
@pytest.mark.parametrize("topology", ["INT.A", "EA1-INT.A"])
def test_truncated_message_is_dropped_on_link_route(transport: str, topology: str, how: str) -> None:
    """The broker enqueues only complete messages, so its consumers see nothing."""
    with EmbeddedBroker() as broker:
        url = broker.url if transport == "vm" else broker.listen().url
        with RouterNetwork(topology, transport=transport, routes={"orders": ("INT.A", url)}) as network:
            near = next(iter(network.routers))
            with (
                raw_clients(network[near].url, network[near].url) as (sender, other),
                clients(network, near) as (client,),
            ):
                consumer = client.consumer("orders")
                sender.sender("orders")
                other.sender("orders")
                sender.outcome_of(sender.post(text("short")))
                sender.begin_message(*PARTS)
                abandon(sender, how)
                survivor = sender if how == "abort" else other
                sent = [body for batch in (TEN, ["short"], TEN, ["short"]) for body in batch]
                for body in sent:
                    survivor.post(text(body))
                assert received(consumer, len(sent) + 1) == ["short", *sent]
            assert broker.queue("orders").depth == 0


@pytest.mark.parametrize("how", ["cut", "abort"])
def test_truncated_multicast_is_aborted_everywhere(transport: str, how: str) -> None:
    with RouterNetwork("EA1-INT.A-INT.B-EB1", transport=transport, multicast=["news"]) as network:
        urls = [router.url for router in network]
        with raw_clients(*urls, urls[0], urls[0]) as (*receivers, sender, other):
            for each in receivers:
                each.receiver("news", 100)
            wait_for_all_routes(network, "news")
            sender.sender("news")
            other.sender("news")
            sender.begin_message(*PARTS)
            for each in receivers:
                assert each.read_transfer(more=True).payload.startswith(head(1_000_000))
            abandon(sender, how)
            for each in receivers:
                expect_abort(each)
            for body in ("short", *TEN, "short"):
                other.post(text(body))
            for each in receivers:
                assert [each.read_message() for _ in range(12)] == [text(body) for body in ("short", *TEN, "short")]


@pytest.mark.parametrize("topology", ["INT.B", "INT.A-INT.B"])
def test_abort_is_invisible_to_blocked_subscribers(transport: str, topology: str) -> None:
    """A subscriber whose window is closed receives no frames and keeps its credit."""
    with RouterNetwork(topology, transport=transport, multicast=["news"]) as network:
        near, far = next(iter(network)).url, network["INT.B"].url
        with raw_clients(far, near) as (started, sender), raw_clients(far, far, window=0) as blocked:
            for each in (started, *blocked):
                each.attach("news", 0, True)
                each.flow(1, window=1 << 30 if each is started else 0)
            network.wait_for_address("news")
            network["INT.B"].router._wait_until(lambda _: credit(network["INT.B"], "news") == 3, "credit of all", 10.0)
            sender.sender("news")
            sender.begin_message(*PARTS)
            assert started.read_transfer(more=True).payload
            sender.abort()
            expect_abort(started)
            started.flow(2)
            for each in blocked:
                each.flow(1)  # opens the window
            sender.post(text("after"))
            for each in blocked:
                assert each.read_message() == text("after")


def credit(router: NetworkRouter, address: str) -> int:
    """Return the total credit of the address's local receivers."""
    known = router.router._node.find_address(address)
    return 0 if known is None else sum(each.link.credit for each in known.receivers)
