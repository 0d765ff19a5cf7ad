import socket
from types import SimpleNamespace

import pytest
from sqlalchemy import create_engine, event, text

from jmsish.contrib.sqlalchemy import Outbox
from jmsish.testing import AsyncHarness, Harness
from tests.support.app import blocking_api


@pytest.fixture(autouse=True)
def _without_default_url(monkeypatch):
    monkeypatch.delenv("JMSISH_URL", raising=False)


@pytest.fixture
def production():
    """The URL of a listening socket to which nothing may connect."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"amqp://127.0.0.1:{server.getsockname()[1]}"
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


@pytest.fixture(params=["sync", "aio"])
def api(request):
    """`Worker`, `JMSTemplate` and a blocking `Harness` of one API. `run` completes a call of the first two."""
    with blocking_api(request.param) as blocking:
        module = getattr(blocking, "_target", blocking)
        run = getattr(blocking, "_resolve", lambda result: result)

        def create_harness(**arguments):
            return run((Harness if request.param == "sync" else AsyncHarness)(**arguments))

        yield SimpleNamespace(Worker=module.Worker, JMSTemplate=module.JMSTemplate, Harness=create_harness, run=run)


@pytest.fixture
def shop(tmp_path):
    """A database with an outbox and the table `invoices`."""
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA synchronous = OFF"))
    outbox = Outbox(engine)
    outbox.create_tables()
    with engine.begin() as db:
        db.execute(text("CREATE TABLE invoices (id INTEGER)"))

    def send(*arguments, **options):
        with engine.begin() as db:
            outbox.send(db, *arguments, **options)

    def read_invoices():
        with engine.connect() as db:
            return list(db.scalars(text("SELECT id FROM invoices")))

    yield SimpleNamespace(engine=engine, outbox=outbox, send=send, read_invoices=read_invoices)
    engine.dispose()
