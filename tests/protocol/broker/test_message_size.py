"""The broker's maximum message size. The responses follow Qpid Dispatch."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, composite, write
from tests.support.protocol.raw import error, like
from tests.support.protocol.steps import BrokerUnderTest, Client, control, in_transaction, memory_broker, message

LIMIT = 1000
EXCEEDED = error("amqp:link:message-size-exceeded", description="Message size exceeded")
FORCED = error("amqp:connection:forced", description="Message size exceeded")
REJECTED = like("rejected", error=EXCEEDED)
MODES = ["connection", "link"]

Configured = Callable[[dict[str, Any]], BrokerUnderTest]


def limited(configured: Configured, mode: str = "connection", limit: int = LIMIT) -> BrokerUnderTest:
    return configured({"policy": {"max_message_size": limit, "on_oversize": mode}})


def sized(size: int) -> bytes:
    return message("x" * (size - 8 if size >= 264 else size - 5))


def send_split(client: Client, payload: bytes, size: int, *, unfinished: bool = False, **fields: Any) -> None:
    """Send a delivery in one write, split into transfers of `size` payload bytes."""
    number, client.sent = client.sent, client.sent + 1
    starts = range(0, len(payload), size)
    frames = []
    for start in starts:
        first = {"delivery_id": number, "delivery_tag": b"t%d" % number} if start == 0 else {}
        more = unfinished or start + size < len(payload)
        defaults = {"handle": 0, "more": more, **first}
        frames.append(write("transfer", client.channel, payload[start : start + size], **{**defaults, **fields}))
    client.send(*frames)


def expect_refusal(client: Client, mode: str, *, number: int = 0, settled: bool = False, handle: int = 0) -> None:
    """Expect a rejection, a detach and, in connection mode, a close, in that order."""
    if not settled:
        client.expect("disposition", skip=("flow",), role=RECEIVER, first=number, settled=True, state=REJECTED)
    client.expect("detach", skip=("flow",), handle=handle, closed=True, error=EXCEEDED)
    if mode == "connection":
        client.expect("close", error=FORCED)
        client.send_frame("close")
        client.expect_eof()


# --- Order of the responses


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize("frame", [2000, 400, 101, 7])
def test_oversize_is_rejected_then_detached_then_closed(
    configured: Configured, frame: int, settled: bool, mode: str
) -> None:
    server = limited(configured, mode)
    client = server.client()
    assert client.sender(server.queue).max_message_size == LIMIT
    send_split(client, sized(LIMIT), frame, settled=settled)
    if not settled:
        client.expect("disposition", skip=("flow",), first=0, state="accepted")
    send_split(client, sized(LIMIT + 1), frame, settled=settled)
    expect_refusal(client, mode, number=1, settled=settled)
    assert len(server.take()) == 1


@pytest.mark.parametrize("limit", [0, LIMIT])
def test_attach_advertises_the_limit(configured: Configured, limit: int) -> None:
    client = limited(configured, limit=limit).client()
    expected = limit or None
    for handle, address in enumerate(("q", None, "$management")):
        assert client.sender(address, handle, name=f"s{handle}").fields.get("max_message_size") == expected
    assert client.controller(5).fields.get("max_message_size") == expected
    assert client.receiver("q", 6, name="r").fields.get("max_message_size") is None


def test_peer_cannot_raise_the_limit(configured: Configured) -> None:
    server = limited(configured)
    client = server.client()
    assert client.sender(server.queue, max_message_size=1 << 40).max_message_size == LIMIT
    client.transfer(sized(LIMIT + 1))
    expect_refusal(client, "connection")


def test_rejection_does_not_wait_for_the_last_frame(configured: Configured) -> None:
    """Otherwise an endless delivery would never get a response."""
    client = limited(configured).client()
    client.sender("q")
    send_split(client, bytes(LIMIT), 100, unfinished=True)
    client.expect_silence()
    send_continuation(client, 1)
    expect_refusal(client, "connection")


def send_continuation(client: Client, size: int, **fields: Any) -> None:
    """Send another transfer of the current delivery."""
    client.send_frame("transfer", client.channel, bytes(size), **{"handle": 0, "more": True, **fields})


def test_frames_after_the_close_are_discarded(configured: Configured) -> None:
    server = limited(configured)
    client = server.client()
    client.sender(server.queue)
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True)
    client.expect("disposition", skip=("flow",), state=REJECTED)
    client.expect("detach", error=EXCEEDED)
    client.expect("close", error=FORCED)
    send_continuation(client, 100_000)
    client.transfer("m", handle=0)
    client.send_frame("begin", 9, next_outgoing_id=0, incoming_window=1, outgoing_window=1)
    client.send_frame("end", client.channel)
    client.send_frame("close")
    client.expect_eof()
    assert server.take() == []


def test_peer_has_one_second_to_close(configured: Configured) -> None:
    client = limited(configured).client()
    client.sender("q")
    client.transfer(sized(LIMIT + 1))
    client.expect("disposition", skip=("flow",), state=REJECTED)
    client.expect("detach", error=EXCEEDED)
    client.expect("close", error=FORCED)
    client.transport.advance(0)
    client.transport.advance(0.9)
    client.expect_silence()
    client.transport.advance(0.2)
    client.expect_eof()


# --- Aborts


@pytest.mark.parametrize("mode", MODES)
def test_abort_below_the_limit_is_ignored(configured: Configured, mode: str) -> None:
    server = limited(configured, mode)
    client = server.client()
    client.sender(server.queue)
    send_split(client, bytes(LIMIT), 300, unfinished=True)
    client.send_frame("transfer", client.channel, handle=0, aborted=True)
    client.expect_silence()
    client.transfer("next")
    client.expect("disposition", first=1, state="accepted")
    client.close()
    assert server.take() == ["next"]


@pytest.mark.parametrize("mode", MODES)
def test_abort_above_the_limit_is_still_oversize(configured: Configured, mode: str) -> None:
    """An aborted delivery is implicitly settled, so link mode sends no rejection."""
    server = limited(configured, mode)
    client = server.client()
    client.sender(server.queue)
    first = {"delivery_id": 0, "delivery_tag": b"t"}
    client.send(write("transfer", 1, bytes(LIMIT + 1), handle=0, more=True, **first),
                write("transfer", 1, handle=0, aborted=True))  # fmt: skip
    if mode == "link":
        client.expect("detach", skip=("flow",), handle=0, closed=True, error=EXCEEDED)
        client.expect_silence()
    else:
        response = client.expect("disposition", "detach", skip=("flow",))
        if response.name == "disposition":
            client.expect("detach", error=EXCEEDED)
        client.expect("close", error=FORCED)
    assert server.broker is not None and server.broker.denials.max_message_size_denied == 1
    assert server.take() == []


@pytest.mark.parametrize("ending", ["detach", "end", "close"])
def test_oversize_is_reported_if_the_peer_leaves_at_once(configured: Configured, ending: str) -> None:
    server = limited(configured)
    client = server.client()
    client.sender(server.queue)
    fields: dict[str, Any] = {"handle": 0, "closed": True} if ending == "detach" else {}
    client.send(
        write("transfer", 1, bytes(LIMIT + 1), handle=0, delivery_id=0, delivery_tag=b"t"),
        write(ending, 0 if ending == "close" else 1, **fields),
    )
    client.expect("close", skip=("flow", "disposition", "detach", "end"), error=FORCED)
    assert server.broker is not None and server.broker.denials.max_message_size_denied == 1


# --- Link mode: the rest of the delivery is discarded


def test_window_stays_open_while_discarding(configured: Configured) -> None:
    """Proton stalls the session's other senders if a partial delivery is settled and detached."""
    server = limited(configured, "link")
    client = server.client()
    client.sender(server.queue)
    client.sender("other", 1, name="second")
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True)
    client.expect_silence()
    for _ in range(30):
        client.send(*[write("transfer", 1, bytes(10), handle=0, more=True)] * 100)
        while (flow := client.read_frame()) is not None:
            assert flow.name == "flow" and flow.incoming_window > 1000
    client.transfer("beside", 1)
    client.expect("disposition", skip=("flow",), first=1, state="accepted")
    send_continuation(client, 1, more=False)
    client.expect("disposition", skip=("flow",), first=0, settled=True, state=REJECTED)
    client.expect("detach", handle=0, closed=True, error=EXCEEDED)
    client.send_frame("detach", 1, handle=0, closed=True)
    client.transfer("on", 1)
    client.expect("disposition", skip=("flow",), state="accepted")
    client.close()
    assert server.take() == [] and server.take("other") == ["beside", "on"]


def test_endless_delivery_is_rejected_after_ten_seconds(configured: Configured) -> None:
    server = limited(configured, "link")
    client = server.client()
    client.sender(server.queue)
    client.sender("other", 1, name="second")
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True)
    client.transport.advance(0)
    client.transport.advance(9.9)
    client.expect_silence()
    client.transport.advance(0.2)
    client.expect("disposition", first=0, settled=True, state=REJECTED)
    client.expect("detach", handle=0, closed=True, error=EXCEEDED)
    for _ in range(30):
        client.send(*[write("transfer", 1, bytes(10), handle=0, more=True)] * 100)
        while (flow := client.read_frame()) is not None:
            assert flow.name == "flow" and flow.incoming_window > 1000
    client.transfer("beside", 1)
    client.expect("disposition", skip=("flow",), first=1, state="accepted")
    client.send_frame("detach", 1, handle=0, closed=True)
    client.sender(server.queue)
    client.transfer("again")
    client.expect("disposition", skip=("flow",), state="accepted")
    client.close()


@pytest.mark.parametrize("ending", ["detach", "end"])
def test_no_rejection_if_the_link_ends_while_discarding(configured: Configured, ending: str) -> None:
    server = limited(configured, "link")
    client = server.client()
    client.sender(server.queue)
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True)
    client.send_frame(ending, 1, **({"handle": 0, "closed": True} if ending == "detach" else {}))
    client.expect(ending, skip=("flow",), error=None)
    client.transport.advance(0)
    client.transport.advance(20)
    client.expect_silence()


@pytest.mark.parametrize("answered", [False, True])
def test_discarding_over_64_mib_closes_the_connection(answered: bool) -> None:
    server = memory_broker("q", config={"policy": {"max_message_size": LIMIT, "on_oversize": "link"}})
    client = server.client()
    client.sender(server.queue)
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True)
    if answered:
        client.transport.advance(0)
        client.transport.advance(11)
        client.expect("disposition", skip=("flow",), first=0, state=REJECTED)
        client.expect("detach", error=EXCEEDED)
    frame = write("transfer", 1, bytes(100_000), handle=0, more=True)
    for _ in range((64 << 20) // 100_000):
        client.transport.write(frame)
    while (flow := client.read_frame()) is not None:
        assert flow.name == "flow", flow
    client.transport.write(frame)
    client.transport.write(frame)
    if answered:
        client.expect("close", skip=("flow",), error=error("amqp:resource-limit-exceeded"))
    else:
        client.expect("disposition", skip=("flow",), first=0, state=REJECTED)
        client.expect("detach", error=EXCEEDED)
        client.expect("close", error=FORCED)


# --- Pipelining


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("frame", [2000, 400])
def test_limit_applies_to_transfers_pipelined_with_the_open(configured: Configured, frame: int, mode: str) -> None:
    server = limited(configured, mode)
    client = server.peer()
    attach = {"name": "s", "handle": 0, "role": SENDER, "initial_delivery_count": 0,
              "source": composite("source"), "target": composite("target", address="q")}  # fmt: skip
    payload, parts = sized(LIMIT + 1), []
    for start in range(0, len(payload), frame):
        first = {"delivery_id": 1, "delivery_tag": b"t1"} if start == 0 else {}
        parts.append(write("transfer", 1, payload[start : start + frame], handle=0, **first,
                           more=start + frame < len(payload)))  # fmt: skip
    client.send(
        AMQP_HEADER,
        write("open", container_id="pipelined"),
        write("begin", 1, next_outgoing_id=0, incoming_window=100, outgoing_window=100),
        write("attach", 1, **attach),
        write("transfer", 1, sized(LIMIT), handle=0, delivery_id=0, delivery_tag=b"t0"),
        *parts,
    )
    client.expect("header")
    client.expect("open")
    client.expect("begin")
    assert client.expect("attach").max_message_size == LIMIT
    client.expect("disposition", skip=("flow",), first=0, state="accepted")
    expect_refusal(client, mode, number=1)
    assert len(server.take()) == 1


# --- Transactions


def test_discharge_while_discarding_is_an_error(configured: Configured) -> None:
    """An oversized delivery counts as partial until its last frame (Part 4, 4.4.1)."""
    server = limited(configured, "link")
    client = server.client()
    client.controller()
    txn = client.declare()
    client.sender(server.queue, 1)
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True, handle=1, state=in_transaction(txn))
    client.transfer(control(composite("discharge", txn_id=txn)))
    client.expect("detach", skip=("flow",), handle=0, error=error("amqp:transaction:rollback"))
    client.send_frame("detach", 1, handle=0, closed=True)
    send_continuation(client, 1, handle=1, more=False)
    client.expect("disposition", skip=("flow",), first=1, state=REJECTED)
    client.expect("detach", handle=1, error=EXCEEDED)


def test_commit_succeeds_after_the_rejection(configured: Configured) -> None:
    server = limited(configured, "link")
    client = server.client()
    client.controller()
    txn = client.declare()
    client.sender(server.queue, 1)
    client.transfer("good", 1, state=in_transaction(txn))
    client.expect("disposition", skip=("flow",), first=1, state="transactional-state")
    send_split(client, bytes(LIMIT + 1), 500, unfinished=True, handle=1, state=in_transaction(txn))
    client.transport.advance(0)
    client.transport.advance(11)
    client.expect("disposition", skip=("flow",), first=2, state=like("transactional-state", outcome=REJECTED))
    client.expect("detach", handle=1, error=EXCEEDED)
    client.commit(txn)
    client.close()
    assert server.take() == ["good"]
