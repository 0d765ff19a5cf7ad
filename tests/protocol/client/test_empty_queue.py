"""A poll or a browser says "no more messages" only if the broker has none."""

import pytest

from jmsish import AcknowledgeMode, Queue
from jmsish.client.browser import ClientBrowser
from jmsish.client.receive import receive
from jmsish.codec.states import AmqpError
from tests.support.protocol.peer import Peer, message


class LateArtemis(Peer):
    """Answers a drain whose credit messages have used up, but only once it has read the next drain."""

    def __init__(self):
        self._owes_response = False
        super().__init__(profile="artemis")

    def _serve(self, link):
        if not link.drain or link.credit <= 0:
            return
        if self._owes_response:
            self._owes_response = False
        else:
            while self.messages and link.credit > 0:
                link.send(self.messages.pop(0))
            self._owes_response = not link.credit
        if not self._owes_response:
            link.drained()


@pytest.mark.parametrize("browses", [True, False])
def test_late_response_does_not_end_the_next_drain(browses):
    peer = LateArtemis()
    session = peer.session(AcknowledgeMode.AUTO)
    if browses:
        browser = ClientBrowser(session, Queue("q"), prefetch=2)
        peer.run(session.add_consumer(browser))
    else:
        consumer = peer.consumer(session, prefetch=2)

    def take_next():
        return peer.run(browser.browse() if browses else receive(consumer, None, wait=False))

    peer.enqueue(5)
    assert [delivery.payload for delivery in iter(take_next, None)] == [message(number) for number in range(1, 6)]


def test_poll_waits_for_a_reattached_link():
    peer = Peer(reattach_idle_links=True)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.links.pop().detach(closed=True, error=AmqpError("amqp:link:detach-forced"))
    peer.core.receive(peer.engine.take_output())
    peer.messages.append(message(1))
    assert peer.receive(consumer, 1) == [message(1)]


def test_poll_leaves_presettled_messages_with_a_sibling():
    peer = Peer()
    session = peer.session(AcknowledgeMode.NONE)
    first = peer.consumer(session)
    second = peer.consumer(session)
    first.set_listening(True)
    first.set_listening(False)
    peer.pump()
    peer.links[0].send(message(1), settled=True)
    peer.pump()
    assert peer.run(receive(second, None, wait=False)) is None
    assert peer.receive(first, 1) == [message(1)]
