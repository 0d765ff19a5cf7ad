"""On ActiveMQ Classic, a browser selects in the client first, and then asks the broker for further matches."""

import pytest

from jmsish import AcknowledgeMode, Queue
from jmsish.client.browser import ClientBrowser
from jmsish.codec.message import AMQP_VALUE, encode_message
from tests.support.protocol.reconnecting_peer import ReconnectingPeer


class BrowsedPeer(ReconnectingPeer):
    """Shows the numbers in `unselected` to a browser without a selector, and those in `selected` to any other."""

    def __init__(self, unselected, selected):
        self.passes = {False: unselected, True: selected}
        super().__init__(profile="activemq")
        session = self.session(AcknowledgeMode.AUTO)
        self.browser = ClientBrowser(session, Queue("q"), prefetch=1000, selector="n > 1")
        self.run(session.add_consumer(self.browser))

    def _attached(self, link):
        super()._attached(link)
        self.links = self.links[-1:]
        numbers = self.passes[bool(link.remote_source.filter)]
        self.messages = [encode_message(application_properties={"n": n}, body=(AMQP_VALUE, n)) for n in numbers]

    def browse(self):
        return [each.context.properties["n"] for each in iter(lambda: self.run(self.browser.browse()), None)]


@pytest.mark.parametrize(
    ("unselected", "selected", "expected"),
    [([1, 2, 1, 3], [2], [2, 3]), ([1, 2], [2, 3], [2, 3]), ([2, 1], [2, 2], [2, 2])],
    ids=["broker's selection ends early", "limit cuts the first pass", "equal messages"],
)
def test_each_match_of_either_pass_is_shown_once(unselected, selected, expected, caplog):
    assert BrowsedPeer(unselected, selected).browse() == expected
    assert caplog.messages == []


@pytest.mark.parametrize(("length", "is_reported"), [(300, False), (400, True), (401, False), (500, True)])
def test_pass_that_ends_at_a_likely_limit_is_reported(caplog, length, is_reported):
    assert BrowsedPeer([1] * length, [2]).browse() == [2]
    assert ["maxBrowsePageSize" in warning for warning in caplog.messages] == [True] * is_reported


def test_limit_is_reported_once_for_each_queue(caplog):
    peer = BrowsedPeer([1] * 400, [2])
    peer.browse()
    for name in ("100%s", "q"):
        peer.browser = ClientBrowser(peer.browser.session, Queue(name), prefetch=1000, selector="n > 1")
        peer.run(peer.browser.session.add_consumer(peer.browser))
        peer.browse()
    assert [warning.split()[3] for warning in caplog.messages] == ["queue://q", "queue://100%s"]


def test_connection_that_is_lost_between_the_passes_repeats_and_skips_nothing():
    peer = BrowsedPeer([2], [2, 3])
    assert peer.run(peer.browser.browse()).context.properties["n"] == 2
    browsing = peer.browser.browse()
    while peer.browser.selector is None:
        peer.pump()
        peer.begin(browsing)
    peer.reconnect()
    assert peer.run(browsing).context.properties["n"] == 3
    assert peer.browse() == []
