"""Flow control for a large message that the application does not read to the end."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.commit import commit, rollback
from jmsish.client.receive import receive
from jmsish.client.session import ClientSession
from jmsish.modes import AcknowledgeMode
from tests.support.client.rig import Rig, encode

SIZE = 20 << 20
MESSAGE = b"\x00Su\xb0" + SIZE.to_bytes(4, "big") + bytes(SIZE)


class StreamRig(Rig):
    """A session that has received the start of a large message, with `m2` queued behind it."""

    def __init__(self, mode: AcknowledgeMode) -> None:
        super().__init__()
        sender = self.producer(self.session(self.connect(), AcknowledgeMode.AUTO))
        self.run(sender.send(MESSAGE, None))
        self.run(sender.send(encode("m2"), None))
        core = self.connect(stream_threshold=1000)
        core.engine.incoming_window = 4
        self.bytes_received = 0
        receive_bytes: Any = core.receive

        def counted(data: bytes) -> None:
            self.bytes_received += len(data)
            receive_bytes(data)

        core.receive = counted  # type: ignore[method-assign]
        self.reader: ClientSession = self.session(core, mode)
        self.consumer_ = self.consumer(self.reader)
        self.delivery = self.run(receive(self.consumer_, None))
        self.pump()

    def depth(self) -> tuple[int, int]:
        view = self.broker.queue("q")
        return view.available, view.acquired


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT])
def test_unread_stream_is_held_back_by_the_window(mode: AcknowledgeMode) -> None:
    rig = StreamRig(mode)
    assert rig.bytes_received < SIZE // 2 and rig.depth() == (1, 1)


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT])
def test_settling_stops_the_transfer(mode: AcknowledgeMode) -> None:
    rig = StreamRig(mode)
    reading = rig.reader.streamed_body
    assert reading is not None and reading.take(10) == bytes(10)
    if mode is AcknowledgeMode.AUTO:
        reading.close()
    else:
        rig.reader.deliveries.acknowledge(rig.delivery)
    rig.pump()
    assert rig.bytes_received < SIZE // 2
    assert rig.receive(rig.consumer_) == "m2" and rig.reader.streamed_body is None


def test_transacted_stream_can_be_read_to_the_end() -> None:
    rig = StreamRig(AcknowledgeMode.TRANSACTED)
    reading = rig.reader.streamed_body
    assert reading is not None
    size = 0
    while (chunk := reading.take(1 << 20)) != b"":
        size += len(chunk or b"")
        rig.pump()
    assert size == SIZE
    rig.run(commit(rig.reader))
    assert rig.depth() == (0, 1)


def test_rollback_midway_redelivers() -> None:
    rig = StreamRig(AcknowledgeMode.TRANSACTED)
    rig.run(rollback(rig.reader))
    delivery = rig.run(receive(rig.consumer_, None))
    reading = rig.reader.streamed_body
    assert reading is not None and reading.delivery is delivery is not rig.delivery
    assert delivery.context.delivery_count == 2
