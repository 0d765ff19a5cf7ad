import pytest

from tests.support.broker.queue_rig import QueueRig


@pytest.fixture
def rig():
    return QueueRig()
