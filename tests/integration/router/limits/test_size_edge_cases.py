"""Router size limits: boundaries, precedence, runtime changes and counters."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish import SendRejectedError
from jmsish.testing import RouterNetwork
from tests.support.broker.policies import group
from tests.support.router.clients import EXCEEDED, Client, assert_forced, clients, denied, received, too_large
from tests.support.router.raw import RawClient, expect_abort, head, raw_clients, text

LIMIT = 50_000


def body_of(size: int) -> bytes:
    """Encode a message of exactly `size` bytes."""
    return head(size - 8) + bytes(size - 8)


def parts_of(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


def expect_forced(sender: RawClient, number: int, *, aborted: bool = False) -> None:
    """Expect a rejection, a detach and a close, in that order. An aborted delivery needs no rejection."""
    if not aborted:
        settled = sender.expect("disposition", skip=("flow",), first=number, settled=True)
        assert settled.fields["state"].name == "rejected"
    assert sender.expect("detach", skip=("flow", "disposition"), closed=True).condition == EXCEEDED
    closed = sender.expect("close", skip=("flow", "end"))
    assert (closed.condition, closed.description) == ("amqp:connection:forced", "Message size exceeded")


# --- boundaries


@pytest.mark.parametrize("over", [-1, 0, 1])
@pytest.mark.parametrize("frame", [512, 4000])
def test_limit_is_exact_for_any_frame_size(transport: str, over: int, frame: int) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            assert sender.sender("orders").fields["max_message_size"] == LIMIT
            *first, last = parts_of(body_of(LIMIT + over), frame - 64)
            number = sender.begin_message(*first)
            sender.continue_message(last, last=True)
            if over > 0:
                expect_forced(sender, number)
            else:
                assert receiver.read_message() == body_of(LIMIT + over)
                receiver.accept(0)
                assert sender.outcome_of(number) == "accepted"


@pytest.mark.parametrize("what", ["annotations", "properties"])
def test_non_body_sections_count(transport: str, what: str) -> None:
    code = {"annotations": 0x72, "properties": 0x74}[what]
    name = b"\xa3\x03x-y" if what == "annotations" else b"\xa1\x03x-y"
    value = b"\xb0" + (LIMIT).to_bytes(4, "big") + bytes(LIMIT)
    section = b"\x00\x53" + bytes([code]) + b"\xd1" + (4 + len(name + value)).to_bytes(4, "big") + b"\x00\x00\x00\x02"
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            sender.sender("orders")
            *first, last = parts_of(section + name + value + text("x"), 4000)
            number = sender.begin_message(*first)
            sender.continue_message(last, last=True)
            expect_forced(sender, number)


# --- announced limits and large values


def test_limit_is_announced_to_senders(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["EA1"].url, network["INT.A"].url) as (limited, free):
            assert limited.attach("a", 0, False).fields["max_message_size"] == LIMIT
            for handle, address in enumerate([None, "$management"], 1):
                assert limited.sender(address, handle).fields["max_message_size"] == LIMIT
            assert limited.attach("b", 9, True).fields.get("max_message_size") is None  # the peer receives on it
            assert free.attach("a", 0, False).fields.get("max_message_size") is None


@pytest.mark.parametrize("limit", [(1 << 31) - 1, 1 << 31, 1 << 32, (1 << 63) - 1])
def test_limit_has_64_bits(transport: str, limit: int) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": limit, "INT.A": limit}, transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, sender):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            producer = sender.producer("orders")
            assert producer.limit == limit
            producer.send("small", "x" * 300_000)
            assert received(consumer, 2) == ["small", "x" * 300_000]
            assert producer.wait_for_outcomes() == [None] * 2


@pytest.mark.parametrize("claimed", [(1 << 31) + 7, (1 << 32) - 20])
def test_huge_message_is_streamed(transport: str, claimed: int) -> None:
    """The declared size is never allocated."""
    with RouterNetwork("EA1-INT.A-INT.B-EB1", transport=transport) as network:
        with raw_clients(network["EB1"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            sender.sender("orders")
            sender.begin_message(head(claimed))
            expected, data = len(head(claimed)), b""
            for _ in range(60):  # stay within the window
                sender.continue_message(*[bytes(4000)] * 5)
                expected += 20_000
                while len(data) < expected:
                    data += receiver.read_transfer(more=True).payload
            assert data.startswith(head(claimed))
            sender.abort()
            expect_abort(receiver)
            sender.post(text("after"))
            assert receiver.read_message() == text("after")


def test_limit_counts_received_bytes(transport: str) -> None:
    """The size declared by a section is ignored."""
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            sender.sender("orders")
            number = sender.begin_message(head((1 << 31) + 1), *[bytes(4000)] * 12)
            assert receiver.read_transfer(more=True).payload
            sender.continue_message(*[bytes(4000)] * 2)
            expect_forced(sender, number)
            expect_abort(receiver)


# --- precedence: group, then virtual host, then router


LEVELS = [(vhost, group_limit) for vhost in (None, 0, 60_000) for group_limit in (None, 0, 70_000)]


@pytest.mark.parametrize(("vhost", "group_limit"), LEVELS)
def test_limit_precedence_for_clients(transport: str, vhost: int | None, group_limit: int | None) -> None:
    config = limits_config(LIMIT, vhost, group_limit)
    expected = next(each for each in (group_limit, vhost, LIMIT) if each is not None)
    with RouterNetwork("EA1-INT.A", configs={"EA1": config}, transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, sender):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            producer = sender.producer("orders")
            assert producer.limit == (expected or None)
            if expected:
                producer.send("x" * (expected + 1))
                assert len(too_large(producer.wait_for_outcomes())) == 1
                assert_forced(sender)
            else:
                producer.send("x" * 200_000)
                assert received(consumer, 1) == ["x" * 200_000]


@pytest.mark.parametrize(("vhost", "group_limit"), LEVELS)
def test_limit_precedence_for_edges(transport: str, vhost: int | None, group_limit: int | None) -> None:
    config = limits_config(LIMIT, vhost, group_limit)
    expected = next(each for each in (group_limit, vhost, LIMIT) if each is not None)
    with RouterNetwork("EA1-INT.A", configs={"INT.A": config}, transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, sender):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            producer = sender.producer("orders")
            assert producer.limit is None  # the edge has none
            producer.send("x" * (expected - 200 if expected else 200_000))
            assert len(received(consumer, 1)) == 1 and producer.wait_for_outcomes() == [None]
            if expected:
                producer.send("x" * (expected + 1))
                assert len(too_large(producer.wait_for_outcomes()[1:])) == 1
                assert not sender.errors


def limits_config(router_limit: int, vhost: int | None, group_limit: int | None) -> dict[str, Any]:
    """Return a configuration with these limits. None leaves a level unset."""
    settings = group(**({} if group_limit is None else {"max_message_size": group_limit}))
    host: dict[str, Any] = {"groups": {"all": settings}}
    if vhost is not None:
        host["max_message_size"] = vhost
    return {"policy": {"max_message_size": router_limit}, "vhosts": {"$default": host}}


def test_changed_limit_applies_to_new_connections(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, before):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            network["EA1"].policy.change(max_message_size=LIMIT)
            with clients(network, "EA1") as (after,):
                old, new = before.producer("orders"), after.producer("orders")
                assert (old.limit, new.limit) == (None, LIMIT)
                old.send("x" * 60_000)
                assert received(consumer, 1) == ["x" * 60_000]
                new.send("x" * 60_000)
                assert len(too_large(new.wait_for_outcomes())) == 1
                assert_forced(after)
                assert not before.errors


def test_changed_limit_applies_to_new_uplink(transport: str) -> None:
    with RouterNetwork("EA1-INT.A-INT.B", transport=transport) as network:
        with clients(network, "INT.B", "EA1") as (receiver, sender):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            producer = sender.producer("orders")
            network["INT.A"].policy.change(max_message_size=LIMIT)
            producer.send("x" * 60_000)
            assert received(consumer, 1) == ["x" * 60_000]
            cut_uplink(network, "EA1")
            network.wait()
            network.wait_for_address("orders", at="EA1")
            producer.send("x" * 60_000)
            assert len(too_large(producer.wait_for_outcomes(2))) == 1
            assert not sender.errors


def cut_uplink(network: RouterNetwork, edge: str) -> None:
    """Close an edge's uplink and wait for it to reconnect."""
    router = network[edge].router

    router._call(lambda node: node.uplink.close(None))  # type: ignore[union-attr]
    router._wait_until(lambda node: node.uplink is not None, "its uplink again", 10.0)


# --- interactions


def test_oversized_message_closes_other_links(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["INT.A"].url, network["EA1"].url) as (first, second, sender):
            first.receiver("one", 10)
            second.receiver("two", 10)
            network.wait_for_address("one", at="EA1")
            network.wait_for_address("two", at="EA1")
            sender.sender("one", 0)
            sender.sender("two", 1)
            before = sender.post(text("before"), handle=1)
            assert second.read_message() == text("before")
            number = sender.begin_message(*[bytes(4000)] * 13)
            sender.post(text("behind"), handle=1)
            expect_forced(sender, number)
            assert before < number
        with clients(network, "INT.A") as (client,):
            assert received(client.consumer("two"), 0) == []


@pytest.mark.parametrize("beyond", [True, False])
def test_abort_counts_as_oversized_only_beyond_limit(transport: str, beyond: bool) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, network["EA1"].url) as (receiver, sender):
            receiver.receiver("orders", 10)
            network.wait_for_address("orders", at="EA1")
            sender.sender("orders")
            number = sender.begin_message(*[bytes(4000)] * 12)
            assert receiver.read_transfer(more=True).payload
            if beyond:
                sender.continue_message(bytes(4000))
            sender.abort()
            if beyond:
                expect_forced(sender, number, aborted=True)
            else:
                expect_abort(receiver)
                sender.post(text("after"))
                assert receiver.read_message() == text("after")
            assert denied(network)["EA1"] == beyond


@pytest.mark.parametrize("blocked", ["credit", "window"])
@pytest.mark.parametrize("at", ["EA1", "INT.A"])
def test_blocked_receiver_does_not_hide_oversize(transport: str, blocked: str, at: str) -> None:
    """The sender's window exceeds the limit, so the check needs no progress from the receiver."""
    with RouterNetwork("EA1-INT.A", limits={at: LIMIT}, transport=transport) as network:
        with raw_clients(network["INT.A"].url, window=1 << 30 if blocked == "credit" else 1) as (receiver,):
            receiver.attach("orders", 0, True)
            receiver.flow(0 if blocked == "credit" else 10, window=1)
            network.wait_for_address("orders", at="EA1")
            with raw_clients(network["EA1"].url) as (sender,):
                sender.sender("orders")
                number = sender.begin_message(*[bytes(4000)] * 13)
                if at == "EA1":
                    expect_forced(sender, number)
                elif blocked == "window":
                    assert sender.outcome_of(number) == "rejected"
                else:
                    # The message waits at the edge until the interior grants credit.
                    receiver.flow(10)
                    assert sender.outcome_of(number) == "rejected"


# --- counters, requests, the client


def test_rejections_are_counted_and_can_be_reset(transport: str) -> None:
    configs = {"EA1": limits_config(0, LIMIT, None)}
    with RouterNetwork("EA1-INT.A", configs=configs, transport=transport) as network:
        for count in (1, 2):
            with clients(network, "INT.A", "EA1") as (receiver, sender):
                receiver.consumer("orders")
                network.wait_for_address("orders", at="EA1")
                producer = sender.producer("orders")
                producer.send("x" * 60_000)
                producer.wait_for_outcomes()
                assert_forced(sender)
            denials = network["EA1"].policy.denials
            assert denials.max_message_size_denied == denials.vhosts["$default"].max_message_size_denied == count
        assert denied(network)["INT.A"] == 0
        network["EA1"].policy.reset_denials()
        assert network["EA1"].policy.denials.max_message_size_denied == 0


def test_limit_applies_to_management_requests(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": 2000}, transport=transport) as network:
        with raw_clients(network["EA1"].url) as (client,):
            client.sender("$management")
            number = client.begin_message(bytes(1900), bytes(1900))
            expect_forced(client, number)
            assert denied(network)["EA1"] == 1


def test_client_can_send_after_reconnect(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        receiver = Client(network["INT.A"].url)
        consumer = receiver.consumer("orders")
        network.wait_for_address("orders", at="EA1")
        sender = Client(f"failover:({network['EA1'].url})")
        producer = sender.producer("orders")
        producer.send("x" * 60_000)
        assert len(too_large(producer.wait_for_outcomes())) == 1
        sender.producer("orders").send("small")  # a new link on the restored connection
        assert received(consumer, 1) == ["small"]
        sender.close()
        receiver.close()


def test_client_side_check_keeps_connection(transport: str) -> None:
    with RouterNetwork("EA1-INT.A", limits={"EA1": LIMIT}, transport=transport) as network:
        with clients(network, "INT.A", "EA1") as (receiver, sender):
            consumer = receiver.consumer("orders")
            network.wait_for_address("orders", at="EA1")
            producer = sender.session.create_producer(sender.destination("orders"))
            with pytest.raises(SendRejectedError) as failed:
                producer.send("x" * 60_000)
            assert failed.value.condition == EXCEEDED and denied(network)["EA1"] == 0
            producer.send("small", on_completion=lambda message, error: None)
            assert received(consumer, 1) == ["small"]
