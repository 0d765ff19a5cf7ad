from __future__ import annotations

import pytest

from tests.support.transactions.scene import Scene


@pytest.fixture
def scene() -> Scene:
    return Scene()
