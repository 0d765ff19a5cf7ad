"""Fixtures for the router tests."""

from __future__ import annotations

import pytest

from tests.support.relay import vacant_port
from tests.support.router.raw import TIMEOUT


@pytest.fixture(autouse=True)
def _long_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give slow raw clients time to read the close frame before their socket is reset."""
    monkeypatch.setattr("jmsish.embedded.server.connection.LINGER", TIMEOUT)


@pytest.fixture(params=["vm", "tcp"])
def transport(request):
    return request.param


@pytest.fixture
def unused_port():
    with vacant_port() as port:
        yield port
