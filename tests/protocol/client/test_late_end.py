"""Artemis holds its response to a session's end until it reads another frame."""

import pytest

from jmsish.codec.frames import EMPTY_FRAME
from jmsish.engine import events
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer


class LatePeer(Peer):
    def __init__(self, frames_needed, profile):
        self.frames_needed = frames_needed
        self.empty_frames = 0
        super().__init__(profile=profile)

    def _on_event(self, event):
        if event[0] == events.ENDED:
            self.ending = event[1]
        else:
            super()._on_event(event)

    def _record(self, data):
        if data == EMPTY_FRAME:
            self.empty_frames += 1
            if self.empty_frames == self.frames_needed:
                self.ending.end()


@pytest.mark.parametrize("frames_needed", [1, 3])
def test_close_sends_empty_frames_until_the_response(frames_needed):
    peer = LatePeer(frames_needed, "artemis")
    session = peer.session(AcknowledgeMode.AUTO)
    peer.run(session.close())
    assert session.engine_session.remote_closed
    assert peer.empty_frames == frames_needed


@pytest.mark.parametrize("profile", ["artemis", "rabbitmq"])
def test_close_times_out_on_a_silent_broker(profile):
    peer = LatePeer(None, profile)
    session = peer.session(AcknowledgeMode.AUTO)
    with pytest.raises(OperationTimeoutError):
        peer.run(session.close())
    assert bool(peer.empty_frames) == (profile == "artemis")
