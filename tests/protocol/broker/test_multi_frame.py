"""Multi-frame deliveries (Part 2, 2.6.14, 2.7.5)."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.protocol.frames import RECEIVER
from tests.support.protocol.raw import error, one_of
from tests.support.protocol.steps import BrokerUnderTest, Client, in_transaction, message

ACCEPTANCE: dict[str, Any] = {"role": RECEIVER, "settled": True, "state": "accepted"}


def split_message(body: str, parts: int) -> list[bytes]:
    data = message(body)
    step = len(data) // parts
    return [data[n * step : (n + 1) * step if n + 1 < parts else None] for n in range(parts)]


def send_part(client: Client, payload: bytes, handle: int = 0, **fields: Any) -> None:
    client.send_frame("transfer", client.channel, payload, handle=handle, **fields)


def test_two_frames_form_one_delivery(client: Client, server: BrokerUnderTest) -> None:
    first, second = split_message("two pieces", 2)
    client.sender(server.queue)
    send_part(client, first, delivery_id=0, delivery_tag=b"t", more=True)
    client.expect_silence()
    send_part(client, second, delivery_id=0, delivery_tag=b"t", more=False)
    client.expect("disposition", skip=("flow",), first=0, last=one_of(None, 0), **ACCEPTANCE)
    client.close()
    assert server.take() == ["two pieces"]


def test_later_frames_may_be_empty(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    send_part(client, message("m"), delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, b"", delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, b"", delivery_id=0, delivery_tag=b"t", more=False)
    client.expect("disposition", skip=("flow",), first=0, last=one_of(None, 0), **ACCEPTANCE)
    client.close()
    assert server.take() == ["m"]


def test_first_frame_may_be_empty(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    send_part(client, b"", delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, message("m"))
    client.expect("disposition", skip=("flow",), first=0, last=one_of(None, 0), **ACCEPTANCE)
    client.close()
    assert server.take() == ["m"]


@pytest.mark.tcp
def test_later_frames_may_omit_id_and_tag(client: Client, server: BrokerUnderTest) -> None:
    parts = split_message("four pieces of a message", 4)
    client.sender(server.queue)
    send_part(client, parts[0], delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, parts[1], delivery_id=0, more=True)
    send_part(client, parts[2], delivery_tag=b"t", more=True)
    send_part(client, parts[3])
    client.expect("disposition", skip=("flow",), first=0, last=one_of(None, 0), **ACCEPTANCE)
    client.close()
    assert server.take() == ["four pieces of a message"]


@pytest.mark.parametrize("more", [None, True])
def test_aborted_delivery_is_discarded(client: Client, server: BrokerUnderTest, more: bool | None) -> None:
    client.sender(server.queue)
    send_part(client, split_message("never", 2)[0], delivery_id=0, delivery_tag=b"t", more=True, settled=True)
    send_part(client, b"", aborted=True, more=more)
    send_part(client, message("after"), delivery_id=1, delivery_tag=b"u")
    client.expect("disposition", skip=("flow",), first=1, last=one_of(None, 1), **ACCEPTANCE)
    client.close()
    assert server.take() == ["after"]


def test_aborted_single_frame_delivery_is_discarded(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    send_part(client, message("never"), delivery_id=0, delivery_tag=b"t", aborted=True)
    client.close()
    assert server.take() == []


def test_aborted_delivery_gets_no_disposition(client: Client, server: BrokerUnderTest) -> None:
    """2.7.5: "Aborted messages are implicitly settled"."""
    client.sender(server.queue)
    send_part(client, split_message("never", 2)[0], delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, b"", aborted=True)
    client.close()
    assert server.take() == []


def test_aborted_delivery_does_not_affect_the_transaction(client: Client, server: BrokerUnderTest) -> None:
    client.controller(0)
    client.sender(server.queue, 1)
    txn = client.declare()
    send_part(
        client, split_message("never", 2)[0], 1, delivery_id=1, delivery_tag=b"t", more=True, state=in_transaction(txn)
    )
    send_part(client, b"", 1, aborted=True)
    client.sent = 2
    client.commit(txn)
    client.close()
    assert server.take() == []


def test_deliveries_of_two_links_may_be_interleaved(client: Client, server: BrokerUnderTest) -> None:
    one, two = split_message("message one", 2), split_message("message two", 2)
    client.sender(server.queue, 0, name="one")
    client.sender(server.queue, 1, name="two")
    send_part(client, one[0], 0, delivery_id=0, delivery_tag=b"t1", more=True)
    send_part(client, two[0], 1, delivery_id=1, delivery_tag=b"t2", more=True)
    send_part(client, one[1], 0, delivery_id=0, delivery_tag=b"t1")
    client.expect("disposition", skip=("flow",), first=0, last=one_of(None, 0), **ACCEPTANCE)
    send_part(client, two[1], 1, delivery_id=1, delivery_tag=b"t2")
    client.expect("disposition", skip=("flow",), first=1, last=one_of(None, 1), **ACCEPTANCE)
    client.close()
    assert server.take() == ["message one", "message two"]


def test_interleaving_on_one_link_is_refused(client: Client, server: BrokerUnderTest) -> None:
    one, two = split_message("message one", 2), split_message("message two", 2)
    client.sender(server.queue)
    send_part(client, one[0], delivery_id=0, delivery_tag=b"t1", more=True, settled=True)
    send_part(client, two[0], delivery_id=1, delivery_tag=b"t2", more=True, settled=True)
    send_part(client, one[1], delivery_id=0, delivery_tag=b"t1")
    send_part(client, two[1], delivery_id=1, delivery_tag=b"t2")
    client.expect_refusal()
    client.drop()
    assert server.take() == []


def test_tag_change_within_a_delivery_is_refused(client: Client, server: BrokerUnderTest) -> None:
    first, second = split_message("message", 2)
    client.sender(server.queue)
    send_part(client, first, delivery_id=0, delivery_tag=b"t1", more=True)
    send_part(client, second, delivery_id=0, delivery_tag=b"t2")
    client.expect_refusal()
    assert server.take() == []


def test_format_change_within_a_delivery_is_refused(client: Client, server: BrokerUnderTest) -> None:
    first, second = split_message("message", 2)
    client.sender(server.queue)
    send_part(client, first, delivery_id=0, delivery_tag=b"t", more=True, message_format=0)
    send_part(client, second, message_format=1)
    client.expect_refusal()
    assert server.take() == []


def test_last_frame_may_settle_the_delivery(client: Client, server: BrokerUnderTest) -> None:
    first, second = split_message("message", 2)
    client.sender(server.queue)
    send_part(client, first, delivery_id=0, delivery_tag=b"t", more=True)
    send_part(client, second, settled=True)
    client.close()
    assert server.take() == ["message"]


@pytest.mark.parametrize("ending", ["detach", "end", "close"])
def test_incomplete_delivery_is_discarded(client: Client, server: BrokerUnderTest, ending: str) -> None:
    client.sender(server.queue)
    send_part(client, message("m"), delivery_id=0, delivery_tag=b"t", more=True, settled=True)
    fields: dict[str, Any] = {"handle": 0, "closed": True} if ending == "detach" else {}
    client.send_frame(ending, 0 if ending == "close" else client.channel, **fields)
    client.expect(ending, error=None)
    client.drop()
    assert server.take() == []


def test_message_above_the_advertised_size_detaches(client: Client, server: BrokerUnderTest) -> None:
    attached = client.sender(server.queue)
    limit = attached.max_message_size
    if not limit or limit > 200 << 20:
        return  # No limit, or one too large to test.
    client.transfer("x" * limit, settled=True)
    client.expect("detach", skip=("flow",), error=error("amqp:link:message-size-exceeded"))


def test_size_limit_of_the_receiver_is_respected(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers ignore the receiver's limit")
    server.put("x" * 2000, "small")
    client.receiver(server.queue, credit=5, max_message_size=1000)
    client.take(payload=message("small"))
    client.expect_silence()
    client.close()
