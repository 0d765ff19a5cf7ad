"""Runs each scenario on the four faces."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.jms.face import FACES, Face
from tests.support.jms.hooks import pytest_pyfunc_call as pytest_pyfunc_call


@pytest.fixture(params=FACES)
def face(request: pytest.FixtureRequest) -> Iterator[Face]:
    """One of the four ways to run a scenario, with a fresh broker."""
    make, wire = FACES[request.param]
    yield make(wire)


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """DUPS_OK acknowledges what nothing follows at once, not after a second (D12)."""
    monkeypatch.setattr("jmsish.client.delivery_tracker.LAZY_SECONDS", 0.0)
    monkeypatch.setattr("jmsish.drivers.client.threaded.TICK", 0.01)
    monkeypatch.setattr("jmsish.drivers.client.aio.TICK", 0.01)
