from __future__ import annotations

import pytest

from tests.support.client.audit import audit  # noqa: F401
from tests.support.transactions.harness import RecordingHarness


@pytest.fixture
def harness() -> RecordingHarness:
    return RecordingHarness()
