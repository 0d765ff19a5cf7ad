"""Listeners and workers whose connection to a real broker is lost."""

from tests.interop.support import on_brokers
from tests.support.scenarios.outage_scenarios import OutageScenarios


@on_brokers("artemis", "classic-defaults", "rabbitmq:quorum")
class TestRealBrokers(OutageScenarios):
    pass
