"""A global shared subscription is found by its link name, without a source or capabilities."""

import pytest

from jmsish.codec.termini import Source
from tests.support.broker.world import End


@pytest.mark.parametrize(
    ("name", "found"), [("foo|global", True), ("foo|global2", True), ("foo", False), ("foo|2", False)]
)
def test_lookup_by_link_name(world, name, found):
    def attach(link_name, source):
        end = End(world.connect())
        end.link = end.peer.session.receiver(link_name, source=source, target=None, context=end)
        world.run()
        return end

    source = Source(address="news", expiry_policy="never", capabilities=("topic", "shared", "global"))
    attach("foo|global", source).detach(closed=False)
    lookup = attach(name, None)
    if found:
        assert lookup.link.remote_source.address == "news"
        lookup.detach()
        assert not world.broker.subscriptions()
    else:
        assert lookup.error.condition == "amqp:not-found"
