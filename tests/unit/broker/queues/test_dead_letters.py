"""Dead-letter annotations and redelivery back-off."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.config.settings import ONE_YEAR, QueueSettings
from jmsish.codec import NULL, encode_described, encode_list, encode_string, encode_timestamp, encode_uint
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.sections import without_expiry
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, MODIFIED_FAILED_UNDELIVERABLE, RELEASED, AmqpError, Rejected
from jmsish.codec.termini import Target
from tests.support.broker.world import Receiver, World, message, properties

PREFIX = "x-opt-dead-letter-"


def dead_letter_details(delivery: Any) -> dict[str, Any]:
    """Return the dead-letter annotations without their common prefix."""
    annotations = ReceivedMessage(delivery.payload).message_annotations() or {}
    return {key.removeprefix(PREFIX): value for key, value in annotations.items() if key.startswith(PREFIX)}


def receive_one(world: World, name: str = "DLQ") -> Any:
    receiver = world.connect().receiver(name, credit=1)
    (delivery,) = receiver.take()
    receiver.accept([delivery])
    return delivery


def fail(receiver: Receiver, times: int) -> None:
    for _ in range(times):
        receiver.flow(1)
        receiver.dispose(receiver.take(), MODIFIED_FAILED)


def test_rejected_message_annotations(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), Rejected(AmqpError("app:bad", "no such customer")))
    assert dead_letter_details(receive_one(world)) == {
        "from": "q",
        "kind": "queue",
        "reason": "rejected",
        "error": "app:bad: no such customer",
        "time": round(world.clock.now * 1000),
        "delivery-count": 1,
        "times": 1,
        "first-from": "q",
    }


def test_max_attempts_annotations(world: World) -> None:
    world.broker.declare_queue("q", max_delivery_attempts=3)
    peer = world.connect()
    peer.sender().send("m1")
    world.advance(100)
    fail(peer.receiver(), 3)
    details = dead_letter_details(receive_one(world))
    assert (details["reason"], details["delivery-count"], details["time"]) == (
        "max-delivery-attempts", 3, round(world.clock.now * 1000),
    )  # fmt: skip
    assert "error" not in details


def test_subscription_dead_letter_names_topic(world: World) -> None:
    peer = world.connect()
    receiver = peer.receiver("prices", capabilities=("topic",), credit=1)
    peer.sender("prices", target=Target(address="prices", capabilities=("topic",))).send("m1")
    receiver.dispose(receiver.take(), Rejected())
    details = dead_letter_details(receive_one(world))
    assert (details["kind"], details["topic"], details["exchange"]) == ("subscription", "prices", "amq.topic")
    assert details["from"].startswith("jmsish.subscription.")


def test_temporary_queue_dead_letter_names_kind(world: World) -> None:
    peer = world.connect()
    receiver = peer.receiver(None, dynamic=True, credit=1)
    address = receiver.link.remote_source.address
    peer.sender(address).send("m1")
    receiver.dispose(receiver.take(), Rejected())
    assert dead_letter_details(receive_one(world))["kind"] == "temporary-queue"


def test_repeated_dead_lettering_keeps_count_and_origin(world: World) -> None:
    world.broker.declare_queue("DLQ", dead_letter="archive")
    peer = world.connect()
    peer.sender().send("m1")
    for name in ("q", "DLQ"):
        receiver = peer.receiver(name, credit=1)
        receiver.dispose(receiver.take(), Rejected())
        receiver.detach()
    dead = receive_one(world, "archive")
    details = dead_letter_details(dead)
    assert (details["from"], details["times"], details["first-from"]) == ("DLQ", 2, "q")
    peer.sender("other").transfer(dead.payload)
    world.run()
    receiver = peer.receiver("other", credit=1)
    receiver.dispose(receiver.take(), Rejected())
    details = dead_letter_details(receive_one(world))
    assert (details["from"], details["times"], details["first-from"]) == ("other", 3, "q")


def test_rejection_in_dead_letter_queue_drops_message(world: World) -> None:
    peer = world.connect()
    peer.sender("DLQ").send("m1")
    receiver = peer.receiver("DLQ", credit=1)
    receiver.dispose(receiver.take(), Rejected())
    assert world.queue("DLQ").depth == 0 and world.queue("DLQ").dead_lettered == 1


def test_expiry_time_moves_to_annotation(world: World) -> None:
    """Consumers of the expiry queue would otherwise discard the message as expired."""
    world.broker.declare_queue("q", expiry_address="late")
    expiry = round((world.clock.now + 5) * 1000)
    fields = [encode_string("id-1"), NULL, NULL, encode_string("subject"), *[NULL] * 4, encode_timestamp(expiry)]
    sent = message("m1", properties=properties(*fields, NULL, encode_string("group"), encode_uint(7)))
    world.connect().sender().transfer(sent)
    world.run()
    world.advance(6)
    dead = receive_one(world, "late")
    assert dead_letter_details(dead)["expiry"] == expiry and dead_letter_details(dead)["reason"] == "expired"
    without = message("m1", properties=properties(*fields[:8], NULL, NULL, encode_string("group"), encode_uint(7)))
    assert dead.payload.endswith(without)


@pytest.mark.parametrize("wide", [False, True])
@pytest.mark.parametrize("expiry", [NULL, encode_timestamp(1)])
def test_without_expiry_keeps_other_fields(wide: bool, expiry: bytes) -> None:
    filler = encode_string("x" * (300 if wide else 10))
    rest = [encode_timestamp(5), encode_string("g"), encode_uint(1), encode_string("r")]
    sent = message("body", properties=properties(filler, *[NULL] * 7, expiry, *rest))
    assert without_expiry(sent) == message("body", properties=properties(filler, *[NULL] * 8, *rest))


@pytest.mark.parametrize(
    "payload",
    [b"", message("m"), message("m", properties=properties()), message("m", properties=properties(*[NULL] * 8))],
)
def test_message_without_expiry_is_unchanged(payload: bytes) -> None:
    assert without_expiry(payload) == payload


def test_without_expiry_handles_symbolic_descriptor() -> None:
    section = b"\x00\xa3\x14amqp:properties:list" + encode_list([*[NULL] * 8, encode_timestamp(1)])
    assert without_expiry(section + encode_described(0x77, encode_string("m"))) == (
        b"\x00\xa3\x14amqp:properties:list" + encode_list([NULL] * 9) + encode_described(0x77, encode_string("m"))
    )


@given(
    st.lists(st.sampled_from([NULL, encode_timestamp(1), encode_string("abc"), encode_uint(700)]), max_size=13),
    st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=3),
)
def test_without_expiry_tolerates_corrupt_properties(fields: list[bytes], damage: list[tuple[int, int]]) -> None:
    payload = bytearray(message("body", properties=properties(*fields)))
    for at, value in damage:
        payload[at % len(payload)] = value
    assert len(without_expiry(bytes(payload))) <= len(payload)


def test_message_with_corrupt_properties_expires(world: World) -> None:
    """The list claims ten fields in one byte, and the bytes after it look like an expiry time."""
    corrupt = b"\x00\x53\x73\xc0\x01\x0a" + NULL * 8 + encode_timestamp(round(world.clock.now * 1000) + 1000)
    world.broker.declare_queue("q", expiry_address="late")
    world.connect().sender().transfer(corrupt + encode_described(0x77, encode_string("m1")))
    world.run()
    world.advance(5)
    assert world.queue().expired == 1 and world.broker.queue("late").depth == 1


# --- Redelivery with back-off


def test_redelivery_delay_grows_to_maximum(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=1, redelivery_multiplier=3, max_redelivery_delay=10)
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(credit=1)
    for delay in (1, 3, 9, 10, 10):
        receiver.dispose(receiver.take(), MODIFIED_FAILED)
        receiver.flow(1)
        world.advance(delay - 0.01)
        assert not receiver.arrived and world.depth() == (0, 0) and world.queue().depth == 1
        world.advance(0.02)
        assert len(receiver.arrived) == 1
    assert receiver.receive() == ["m1+5"]


def test_later_messages_overtake_delayed_redelivery(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=10)
    peer = world.connect()
    peer.sender().send("m1", "m2", "m3")
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), MODIFIED_FAILED)
    assert receiver.receive(1) == ["m2"]
    world.advance(11)
    assert receiver.receive(5) == ["m1+1", "m3"], "m1 keeps its original position"


def test_released_message_is_not_delayed(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=10)
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), RELEASED)
    assert receiver.receive(1) == ["m1"]


def test_connection_loss_does_not_increase_delay(world: World) -> None:
    """A lost connection does not count as a failed attempt."""
    world.broker.declare_queue("q", redelivery_delay=1, redelivery_multiplier=10)
    world.connect().sender().send("m1")
    for _ in range(3):
        peer = world.connect()
        assert len(peer.receiver(credit=1).arrived) == 1
        peer.cut()
        assert world.bodies() == []
        world.advance(1.01)
        assert world.bodies() == ["m1"]


def test_message_expires_during_redelivery_delay(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=100, expiry_address="late")
    peer = world.connect()
    peer.sender().send("m1", ttl=5000)
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), MODIFIED_FAILED)
    world.advance(4.9)
    assert world.queue().depth == 1
    world.advance(0.2)
    assert world.queue().depth == 0 and world.queue().expired == 1 and world.bodies("late") == ["m1"]


def test_expiry_while_acquired_is_not_a_failure(world: World) -> None:
    """Clients return expired messages as failed. They belong in the expiry queue."""
    world.broker.declare_queue("q", max_delivery_attempts=1, expiry_address="late")
    peer = world.connect()
    peer.sender().send("m1", ttl=1000)
    receiver = peer.receiver(credit=1)
    world.advance(2)
    receiver.dispose(receiver.take(), MODIFIED_FAILED_UNDELIVERABLE)
    assert dead_letter_details(receive_one(world, "late"))["reason"] == "expired"
    assert (world.queue().expired, world.queue().dead_lettered) == (1, 0)


def test_dead_lettering_is_not_delayed(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=100, max_delivery_attempts=2)
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver()
    fail(receiver, 1)
    world.advance(101)
    fail(receiver, 1)
    assert world.bodies("DLQ") == ["m1"]


def test_redelivery_delay_is_bounded() -> None:
    assert QueueSettings(redelivery_delay=1, redelivery_multiplier=1e300).delay_after(50) == ONE_YEAR
    assert QueueSettings(redelivery_delay=5, max_redelivery_delay=2).delay_after(1) == 2
    assert QueueSettings(redelivery_multiplier=2).delay_after(9) == 0
    assert QueueSettings(redelivery_delay=2, redelivery_multiplier=2).delay_after(0) == 2


@pytest.mark.parametrize(
    ("name", "value", "fragment"),
    [
        ("redelivery_multiplier", 0.5, "1 or more"),
        ("redelivery_multiplier", float("nan"), "1 or more"),
        ("redelivery_delay", float("inf"), "seconds"),
        ("max_redelivery_delay", -1, "seconds"),
        ("group_window", -1, "0 (no limit) or more"),
        ("exclusive_consumer", 1, "true or false"),
        ("message_groups", "yes", "true or false"),
        ("sticky_groups", 1, "true or false"),
        ("delayed_delivery", 0, "true or false"),
        ("group_key", None, "application property"),
    ],
)
def test_invalid_settings_are_rejected(name: str, value: object, fragment: str) -> None:
    with pytest.raises((ValueError, TypeError)) as raised:
        QueueSettings.from_mapping({name: value}, "the queue 'q'")
    assert name in str(raised.value) and fragment in str(raised.value)


def test_accepted_message_is_not_dead_lettered(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), ACCEPTED)
    assert world.queue().depth == 0 and "DLQ" not in [queue.name for queue in world.broker.queues()]
