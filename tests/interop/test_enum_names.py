"""Names that are enum members, on real brokers."""

import pytest

from tests.interop.support import extended, on_brokers
from tests.support.scenarios.enum_scenarios import EnumScenarios


@on_brokers(*extended("artemis", "rabbitmq"))
class TestEnums(EnumScenarios):
    @pytest.fixture
    def url(self, server):
        return f"{server.url}?jms.declare=true" if server.name == "rabbitmq" else server.url
