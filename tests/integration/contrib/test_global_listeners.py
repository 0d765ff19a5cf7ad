"""SQLAlchemy's global listeners, in a process that has not used the inbox yet."""

import subprocess
import sys

PROGRAM = """
import threading, jmsish
from sqlalchemy import Engine, create_engine, event
from jmsish.contrib.sqlalchemy import Outbox

engine = create_engine("sqlite:///shop.db")
handled = threading.Event()

@event.listens_for(Engine, "before_cursor_execute")
def handle_first_message(connection, cursor, statement, *_):
    if statement == "SELECT 7":
        outbox = Outbox(engine)
        outbox.create_tables()
        with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as jms:
            worker = jmsish.Worker(broker.url)
            worker.listener("orders", middleware=[outbox.inbox])(lambda message: handled.set())
            with worker:
                jms.send("orders", "a")
                assert handled.wait(60)

with engine.connect() as connection:
    print(connection.exec_driver_sql("SELECT 7").scalar())
"""


def test_first_outbox_and_message_fail_no_running_query(tmp_path):
    result = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True)
    assert result.stdout == "7\n", result.stderr
