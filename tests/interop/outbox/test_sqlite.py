"""The scenarios on SQLite of which tests/integration/contrib runs only a few with asyncio or Django."""

from contextlib import closing

import pytest

from tests.integration.contrib.conftest import create_schema as create_schema
from tests.support.outbox.projects import AsyncSQLAlchemyProject, run_django_cases
from tests.support.scenarios.outbox.inbox_list_scenarios import ListScenarios
from tests.support.scenarios.outbox.session_scenarios import SessionScenarios
from tests.support.scenarios.outbox.transaction_scenarios import SQLiteTransactionScenarios

pytestmark = pytest.mark.extended


class TestAsyncio(SQLiteTransactionScenarios, SessionScenarios, ListScenarios):
    @pytest.fixture
    def project(self, tmp_path):
        with closing(AsyncSQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db", "aiosqlite")) as project:
            yield project


def test_delays_in_django(tmp_path):
    run_django_cases(f"sqlite:///{tmp_path}/shop.db", "-k", "TestDelays")
