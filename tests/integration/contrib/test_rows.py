"""Sends of SQLModel rows on SQLite."""

from contextlib import closing

import pytest

from tests.support.outbox.projects import AsyncSQLAlchemyProject
from tests.support.scenarios.outbox.row_scenarios import AsyncRowScenarios, RowScenarios


class TestPlain(RowScenarios):
    pass


class TestAsyncio(AsyncRowScenarios):
    @pytest.fixture
    def project(self, tmp_path):
        with closing(AsyncSQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db", "aiosqlite")) as project:
            yield project
