"""Valid but unusual client behaviour: pipelining, omitted fields and alternative encodings."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.types import Symbol, UInt
from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, Raw, composite, wrap, write
from tests.support.protocol.raw import one_of
from tests.support.protocol.steps import ACCEPTED, BrokerUnderTest, Client, body_of, message

NULL = b"\x40"


def described(code: int, *fields: bytes) -> bytes:
    """Encode a composite in its longest form: an eight-byte descriptor and a list32."""
    content = b"".join(fields)
    size = (len(content) + 4).to_bytes(4, "big") + len(fields).to_bytes(4, "big")
    return b"\x00\x80" + code.to_bytes(8, "big") + b"\xd0" + size + content


def uint(value: int) -> bytes:
    return b"\x70" + value.to_bytes(4, "big")


def text(value: str) -> bytes:
    return b"\xb1" + len(value).to_bytes(4, "big") + value.encode()


def boolean(value: bool) -> bytes:
    return b"\x56\x01" if value else b"\x56\x00"


BEGIN_FIELDS: dict[str, Any] = {"next_outgoing_id": 0, "incoming_window": 0, "outgoing_window": 0}


def attach(queue: Raw, **fields: Any) -> dict[str, Any]:
    defaults: dict[str, Any] = {"name": "testLink", "handle": 0, "role": SENDER, "initial_delivery_count": 0}
    return {**defaults, "source": composite("source"), "target": queue, **fields}


@pytest.mark.tcp
def test_whole_connection_is_pipelined_in_one_write(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.send(
        AMQP_HEADER,
        write("open", container_id="eager"),
        write("begin", 1, **BEGIN_FIELDS),
        write("attach", 1, **attach(peer.terminus("target", server.queue))),
        write("transfer", 1, message("m"), handle=0, delivery_id=0, delivery_tag=b"t", settled=True),
        write("close"),
    )
    for name in ("header", "open", "begin", "attach", "flow", "close"):
        peer.expect(name)
    peer.expect_eof()
    assert server.take() == ["m"]


def test_transfer_is_pipelined_ahead_of_credit(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.send(
        AMQP_HEADER,
        write("open", container_id="eager"),
        write("begin", 1, **BEGIN_FIELDS),
        write("attach", 1, **attach(peer.terminus("target", server.queue))),
        write("transfer", 1, message("m"), handle=0, delivery_id=0, delivery_tag=b"t"),
    )
    for name in ("header", "open", "begin", "attach"):
        peer.expect(name)
    peer.expect("disposition", skip=("flow",), role=RECEIVER, first=0, settled=True, state="accepted")
    assert server.take() == ["m"]


def test_receiver_and_credit_are_pipelined(server: BrokerUnderTest) -> None:
    server.put("m")
    peer = server.peer()
    peer.send(
        AMQP_HEADER,
        write("open", container_id="eager"),
        write("begin", 1, **{**BEGIN_FIELDS, "incoming_window": 10}),
        write("attach", 1, **attach(composite("target"), source=peer.terminus("source", server.queue), role=RECEIVER)),
        write("flow", 1, handle=0, delivery_count=0, link_credit=1, **{**BEGIN_FIELDS, "incoming_window": 10}),
    )
    for name in ("header", "open", "begin", "attach"):
        peer.expect(name)
    assert body_of(peer.take().payload) == "m"


def test_pipelined_declare_and_attach_are_answered_in_order(client: Client, server: BrokerUnderTest) -> None:
    client.controller(0)
    client.send(
        write("transfer", 1, b"\x00\x53\x77" + composite("declare").data, handle=0, delivery_id=0, delivery_tag=b"d"),
        write("attach", 1, **attach(client.terminus("target", server.queue), handle=1)),
    )
    client.sent = 1
    txn = client.expect("disposition", state="declared").state.txn_id
    client.expect("attach")
    client.expect("flow")
    client.commit(txn)


def test_detach_end_and_close_are_pipelined(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.send(write("detach", 1, handle=0, closed=True), write("end", 1), write("close"))
    for name in ("detach", "end", "close"):
        client.expect(name, error=None)
    client.expect_eof()


def test_many_transfers_are_pipelined(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.send(
        *[
            write("transfer", 1, message(f"m{n}"), handle=0, delivery_id=n, delivery_tag=b"t%d" % n, settled=n != 9)
            for n in range(10)
        ]
    )
    client.expect("disposition", skip=("flow",), first=9, last=one_of(None, 9), settled=True, state="accepted")
    assert server.take() == [f"m{n}" for n in range(10)]


def test_optional_transfer_fields_can_be_omitted(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", message_format=None)
    client.expect("disposition", settled=True, state="accepted")
    assert server.take() == ["m"]


def test_performatives_with_symbolic_descriptors(server: BrokerUnderTest) -> None:
    peer = server.peer()
    target = composite("target", symbolic=True, address=server.queue, capabilities="queue" if server.external else None)
    source = composite("source", symbolic=True)
    peer.send(
        AMQP_HEADER,
        write("open", symbolic=True, container_id="words"),
        write("begin", 1, symbolic=True, **BEGIN_FIELDS),
        write("attach", 1, symbolic=True, **attach(target, source=source)),
        write("transfer", 1, message("m"), symbolic=True, handle=0, delivery_id=0, delivery_tag=b"t"),
    )
    for name in ("header", "open", "begin", "attach"):
        peer.expect(name)
    peer.expect("disposition", skip=("flow",), settled=True, state="accepted")
    assert server.take() == ["m"]


def test_outcome_with_symbolic_descriptor(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1)
    number = client.take().delivery_id
    client.dispose(number, state=composite("accepted", symbolic=True))
    client.close()
    assert server.take() == []


def test_control_message_with_symbolic_descriptor(client: Client) -> None:
    client.controller()
    txn = client.command(composite("declare", symbolic=True)).state.txn_id
    assert client.command(composite("discharge", symbolic=True, txn_id=txn, fail=False)).state.name == "accepted"


def test_widest_encodings_are_accepted(server: BrokerUnderTest) -> None:
    peer = server.peer()
    if server.external:
        server.require(False, "queues without a capability")
    source = described(0x28, *[NULL] * 11)
    target = described(0x29, text(server.queue), *[NULL] * 6)
    link = [text("l"), uint(0), boolean(False), b"\x50\x02", b"\x50\x00"]
    transfer = [uint(0), uint(0), b"\xb0\x00\x00\x00\x01t", uint(0), boolean(False), boolean(False)]
    peer.send(
        AMQP_HEADER,
        wrap(described(0x10, text("wide"), *[NULL] * 9)),
        wrap(described(0x11, NULL, uint(0), uint(5), uint(5), uint(7), NULL, NULL, NULL), 1),
        wrap(described(0x12, *link, source, target, NULL, NULL, uint(0)), 1),
        wrap(described(0x14, *transfer) + message("m"), 1),
    )
    for name in ("header", "open", "begin", "attach"):
        peer.expect(name)
    peer.expect("disposition", skip=("flow",), settled=True, state="accepted")
    assert server.take() == ["m"]


def test_list0_is_accepted_for_end_and_close(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.send(wrap(b"\x00\x53\x17\x45", 1), wrap(b"\x00\x53\x18\x45"))
    client.expect("end", error=None)
    client.expect("close", error=None)


@pytest.mark.parametrize("start", [0, 1, 0x7FFFFFFF, 0xFFFFFFFE])
def test_serial_numbers_start_anywhere_and_wrap(server: BrokerUnderTest, start: int) -> None:
    peer = server.peer()
    peer.open()
    peer.begin(next_outgoing_id=UInt(start), incoming_window=10)
    peer.sender(server.queue, initial_delivery_count=UInt(start))
    for number in range(5):
        peer.transfer(f"m{number}", delivery_id=UInt((start + number) & 0xFFFFFFFF))
    accepted = 0
    while accepted < 5:
        frame = peer.expect("disposition", skip=("flow",), state="accepted", settled=True)
        last = frame.first if frame.last is None else frame.last
        accepted += ((last - frame.first) & 0xFFFFFFFF) + 1
    assert server.take() == [f"m{number}" for number in range(5)]


def test_delivery_ids_are_independent_of_transfer_ids(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    for number in (100, 101, 102):
        client.transfer(f"m{number}", delivery_id=number, settled=True)
    client.close()
    assert server.take() == ["m100", "m101", "m102"]


@pytest.mark.parametrize("tag", [b"", b"\x00", b"x" * 32], ids=["empty", "zero", "long"])
def test_delivery_tags_of_0_to_32_bytes_are_accepted(client: Client, server: BrokerUnderTest, tag: bytes) -> None:
    client.sender(server.queue)
    client.transfer("m", delivery_tag=tag)
    client.expect("disposition", state="accepted")


def test_unknown_properties_and_capabilities_are_ignored(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open(properties={"x": [1, "two", {Symbol("three"): None}]}, offered_capabilities=["x", "y"])
    peer.begin(properties={"x": 1}, desired_capabilities="z")
    peer.sender(server.queue, properties={"x": 1}, desired_capabilities=["DELAYED_DELIVERY", "x"])
    peer.transfer("m", batchable=True)
    peer.expect("disposition", state="accepted")
    peer.close()


def test_batchable_disposition_with_explicit_last(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1)
    number = client.take().delivery_id
    client.send_frame(
        "disposition", client.channel, role=RECEIVER, first=number, last=number, settled=True, state=ACCEPTED,
        batchable=True,
    )  # fmt: skip
    client.close()
    assert server.take() == []


def test_connections_do_not_block_each_other(client: Client, server: BrokerUnderTest) -> None:
    client.receiver(server.queue, credit=1)
    other = server.client()
    other.sender(server.queue)
    other.transfer("m")
    assert body_of(client.take().payload) == "m"
    other.expect("disposition", state="accepted")
    other.close()
    client.close()
