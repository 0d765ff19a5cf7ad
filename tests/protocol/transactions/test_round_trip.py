"""Round trips per commit between the client and the bundled broker."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.commit import commit, rollback
from tests.support.client.rig import Rig, encode
from tests.support.protocol.frames import read


class RoundTripRecorder:
    """A transacted session that records the frame names of each round trip."""

    def __init__(self) -> None:
        self.rig = Rig()
        self.rig.send("m1", "m2", "m3")
        self.core = self.rig.connect()
        self.session = self.rig.session(self.core)
        self.consumer = self.rig.consumer(self.session)
        self.producer = self.rig.producer(self.session, "out")
        self.server = self.rig.pairs[-1][1]
        self.sent: list[list[str]] = []
        self.received: list[list[str]] = []

    def exchange(self) -> None:
        data = self.core.take_output()
        self.server.receive(data)
        self.rig.broker.step()
        reply = self.server.take_output()
        self.core.receive(reply)
        self.sent.append([frame.name for frame in read(data)])
        self.received.append([frame.name for frame in read(reply)])

    def run(self, steps: Any) -> None:
        """Run a procedure, making a round trip whenever it blocks."""
        result = None
        try:
            while True:
                future, _ = steps.send(result)
                while not future.done():
                    self.exchange()
                result = future.result()
        except StopIteration:
            return


def test_receive_send_and_commit_take_one_round_trip() -> None:
    recorder = RoundTripRecorder()
    assert recorder.consumer.receive_now() is not None
    assert recorder.producer.post(encode("r1"), None)
    recorder.run(commit(recorder.session))
    assert recorder.sent == [["transfer", "disposition", "transfer", "transfer"]], (
        "post, retirement, discharge, declare"
    )
    assert recorder.received == [["disposition", "disposition"]], "expected the responses to discharge and declare"
    assert recorder.core.take_output() == b"" and recorder.rig.broker.queue("out").depth == 1
    assert recorder.rig.broker.queue("q").depth == 2


@pytest.mark.parametrize("count", [10, 100])
def test_many_sends_still_take_one_round_trip(count: int) -> None:
    recorder = RoundTripRecorder()
    for number in range(count):
        assert recorder.producer.post(encode(f"r{number}"), None)
    recorder.run(commit(recorder.session))
    assert len(recorder.sent) == 1 and recorder.sent[0].count("transfer") == count + 2
    assert recorder.rig.broker.queue("out").depth == count


def test_empty_transaction_takes_no_round_trip() -> None:
    recorder = RoundTripRecorder()
    recorder.run(commit(recorder.session))
    recorder.run(rollback(recorder.session))
    assert recorder.sent == [] and recorder.core.take_output() == b""


def test_send_only_rollback_takes_one_round_trip() -> None:
    recorder = RoundTripRecorder()
    assert recorder.producer.post(encode("r1"), None)
    recorder.run(rollback(recorder.session))
    assert recorder.sent == [["transfer", "transfer", "transfer"]]
    assert recorder.rig.broker.queue("out").depth == 0
