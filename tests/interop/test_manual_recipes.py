"""The manual's instructions that remove messages, on real brokers."""

from tests.interop.support import on_brokers, slow
from tests.interop.test_replay import create_queue as create_queue
from tests.interop.test_replay import url as url
from tests.support.scenarios.manual_scenarios import ManualScenarios


@on_brokers("rabbitmq:quorum", "artemis", *slow("rabbitmq:classic", "classic", "classic-defaults", "broker-j"))
class TestManual(ManualScenarios):
    pass
