"""Fixtures for the OpenTelemetry tests."""

import pytest

from tests.support.jms.hooks import api as api
from tests.support.jms.hooks import pytest_pyfunc_call as pytest_pyfunc_call

pytest.importorskip("opentelemetry.sdk", reason="requires the otel extra and opentelemetry-sdk")

from tests.support.jms.telemetry import Recorder  # noqa: E402


@pytest.fixture
def recorder() -> Recorder:
    return Recorder()
