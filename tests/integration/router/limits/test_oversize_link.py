"""With `on_oversize = "link"`, a router closes only the offending link."""

from __future__ import annotations

from jmsish.testing import RouterNetwork
from tests.support.router.clients import EXCEEDED, clients, denied, received, too_large
from tests.support.router.raw import RawClient, raw_clients, text

LIMIT = 50_000
CONFIG = {"policy": {"max_message_size": LIMIT, "on_oversize": "link"}}


def test_client_keeps_connection_and_other_links(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", configs={"EA1": CONFIG}, transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, sender):
            consumers = receiver.consumer("one"), receiver.consumer("two")
            for address in ("one", "two"):
                network.wait_for_address(address, at="EA1")
            first, second = sender.producer("one"), sender.producer("two")
            first.send("x" * 60_000)
            assert len(too_large(first.wait_for_outcomes())) == 1
            second.send("small")
            assert received(consumers[1], 1) == ["small"]
            again = sender.producer("one")
            again.send("small")
            assert received(consumers[0], 1) == ["small"]
            assert not [loss for loss in sender.errors if loss.condition != EXCEEDED]
        assert denied(network)["EA1"] == 1


def test_edge_keeps_uplink(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", configs={"INT.A": CONFIG}, transport=transport) as network:
        with clients(network, "INT.A", "EA1", "EA1") as (receiver, sender, other):
            consumers = receiver.consumer("one"), receiver.consumer("two")
            for address in ("one", "two"):
                network.wait_for_address(address, at="EA1")
            (connector,) = network["EA1"].router.connectors
            before = connector._connector.connection
            first, second = sender.producer("one"), other.producer("two")
            first.send("x" * 60_000)
            assert len(too_large(first.wait_for_outcomes())) == 1
            second.send("small")
            assert received(consumers[1], 1) == ["small"]
            first.send("small")  # the edge attaches a new link to the interior
            assert received(consumers[0], 1) == ["small"]
            assert not (sender.errors or other.errors)
            assert connector._connector.connection is before
        assert denied(network) == {"EA1": 0, "INT.A": 1}


def test_rest_of_message_is_skipped(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", configs={"EA1": CONFIG}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            sender.sender("orders")
            number = sender.begin_message(*[bytes(4000)] * 14)
            sender.continue_message(*[bytes(4000)] * 14, last=True)
            assert sender.outcome_of(number) == "rejected"
            assert sender.expect("detach", skip=("flow",)).condition == EXCEEDED
            sender.send_frame("detach", handle=0, closed=True)
            sender.sender("orders", 1)
            sender.post(text("after"), handle=1)
            expect_next_message(receiver)


def expect_next_message(receiver: RawClient) -> None:
    """Skip transfers until the message "after" arrives."""
    frame = receiver.read_transfer()
    while frame.payload != text("after"):
        frame = receiver.read_transfer()
