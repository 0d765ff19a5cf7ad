import pytest

from tests.support.broker.topology import Topology


@pytest.fixture
def topology():
    return Topology()
