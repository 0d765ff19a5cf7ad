"""If the broker reports two outcomes for a send, the first one counts."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsish.errors import JMSError
from jmsish.modes import AcknowledgeMode
from tests.support.client.rig import Rig, encode
from tests.support.protocol.frames import RECEIVER, Frame, composite, read, write


class RewritingRig(Rig):
    """Replaces each disposition from the broker with the result of `replace`."""

    def __init__(self, replace: Callable[[Frame], bytes]) -> None:
        super().__init__()
        self.replace = replace

    def pump(self) -> None:
        moved = True
        while moved:
            moved = False
            for core, server in self.pairs:
                if data := core.take_output():
                    server.receive(data)
                    moved = True
            self.broker.step()
            for core, server in self.pairs:
                if data := server.take_output():
                    core.receive(b"".join(self.rewrite(frame) for frame in read(data)))
                    moved = True

    def rewrite(self, frame: Frame) -> bytes:
        return self.replace(frame) if frame.name == "disposition" else frame.data


def disposition(frame: Frame, settled: bool, outcome: str) -> bytes:
    return write(
        "disposition", frame.channel, role=RECEIVER, first=frame.fields["first"], settled=settled,
        state=composite(outcome),
    )  # fmt: skip


@pytest.mark.parametrize("second", ["accepted", "rejected"])
@pytest.mark.parametrize("settled", [False, True])
def test_second_disposition_is_ignored(settled: bool, second: str) -> None:
    """Both arrive in one read, so the second refers to a delivery that is already settled."""
    rig = RewritingRig(lambda frame: disposition(frame, False, "accepted") + disposition(frame, settled, second))
    reported: list[JMSError] = []
    core = rig.connect()
    core.notifier.report = reported.append
    session = rig.session(core, AcknowledgeMode.AUTO)
    producer = rig.producer(session)
    for number in range(3):
        rig.run(producer.send(encode(f"m{number}"), None))
    assert core.failure is None and not reported
    assert rig.broker.queue("q").depth == 3 and not session.engine_session.outgoing
