"""Listeners and workers whose connection to a real broker is lost."""

from tests.interop.support import on_brokers
from tests.support.scenarios.outage_scenarios import OutageScenarios, TransactedOutageScenarios


@on_brokers("artemis", "classic-defaults")
class TestWithTransactions(TransactedOutageScenarios):
    pass


@on_brokers("rabbitmq:quorum")
class TestRabbitMQ(OutageScenarios):
    pass
