"""What a worker derives from an enum member keeps its name, because brokers and databases already hold that name."""

import pytest

import jmsish
from jmsish._api.bookkeeping import ORIGINAL_DESTINATION, is_replayed
from jmsish.contrib.inbox import inbox_key
from tests.support.app import TIMEOUT, run_until
from tests.support.scenarios.enum_scenarios import EnumScenarios, create_member


class TestEnums(EnumScenarios):
    pass


def test_shared_subscription_keeps_its_name(url):
    name = create_member()
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        session.create_shared_durable_consumer("topic://prices", f"{name}").close()
        session.create_producer("topic://prices").send("backlog")
        assert session.create_shared_durable_consumer("topic://prices", name).receive_body(str, TIMEOUT) == "backlog"


def test_inbox_key_keeps_its_form(url, tmp_path):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    from jmsish.contrib.sqlalchemy import Outbox

    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sqlalchemy.NullPool)
    outbox = Outbox(engine)
    outbox.create_tables()
    queue = create_member()
    worker = jmsish.Worker(url)
    worker.listener(queue, middleware=[outbox.inbox])(lambda message: None)
    with jmsish.JMSTemplate(url) as jms:
        jms.send(queue, "order", message_id="ID:1")
    run_until(worker, processed=1)
    with engine.connect() as database:
        record = database.exec_driver_sql("SELECT * FROM jmsish_inbox").one()
    assert inbox_key(f"queue://{queue}", None, "ID:1") in record


def test_dead_letter_of_an_earlier_release_is_recognised():
    queue = create_member()
    message = jmsish.Message()
    message.properties[ORIGINAL_DESTINATION] = f"queue://{queue}"
    assert is_replayed(message, jmsish.Queue(queue))
