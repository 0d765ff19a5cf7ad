"""Scenarios for the outbox and inbox, which run with each database library on SQLite and on PostgreSQL."""

import pytest

pytest.register_assert_rewrite(f"{__name__}.relay_scenarios", f"{__name__}.inbox_scenarios")
