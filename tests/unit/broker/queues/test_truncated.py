"""A message that no client can decode does not stay in its queue for ever."""

from jmsish.codec.states import Modified
from tests.support.broker.world import message

UNREADABLE = Modified(delivery_failed=True, undeliverable_here=True)


def test_truncated_message_is_dead_lettered_once(world):
    peer = world.connect()
    truncated = message("cut off")[:-2]
    sender = peer.sender()
    sender.send_payload(truncated)
    sender.send("whole")
    for name in ("q", "DLQ"):
        receiver = peer.receiver(name, credit=5)
        receiver.dispose(receiver.take(), UNREADABLE)
    assert world.bodies() == ["whole"]
    (dead,) = world.queue("DLQ").payloads()
    assert dead.endswith(truncated) and b"truncated" in dead
