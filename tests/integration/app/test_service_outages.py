"""Listeners and workers whose connection to the bundled broker is lost."""

import pytest

import jmsish
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.outage_scenarios import TransactedOutageScenarios


@pytest.fixture
def site():
    with jmsish.EmbeddedBroker() as broker, Site(broker.listen().url, "in", "out", "dead") as site:
        yield site


class TestBundledBroker(TransactedOutageScenarios):
    pass
