from contextlib import closing

import pytest
from sqlalchemy import event

from tests.support.outbox.projects import SQLAlchemyProject


@pytest.fixture
def project(tmp_path):
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        yield project


@pytest.fixture
def create_schema(project, tmp_path):
    def create():
        attach = f"ATTACH '{tmp_path}/billing.db' AS billing"
        for engine in {project.engine, getattr(project.app_engine, "sync_engine", project.engine)}:
            event.listen(engine, "connect", lambda connection, _: connection.cursor().execute(attach))
        project.engine.dispose()
        return "billing"

    return create
