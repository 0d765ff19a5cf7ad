"""Scenarios for the outbox and inbox, which run with each database library on each database."""

import pytest

_SUBJECTS = ("delay", "inbox", "relay", "server", "session", "setup", "tenant", "transaction")
pytest.register_assert_rewrite(*(f"{__name__}.{name}_scenarios" for name in _SUBJECTS))
