"""The application of `test_list_kills.py`, for `jmsish worker`. It is configured by `meters.json` in its folder.

A reading is stored under the inbox, whose outbox sends a receipt, which is booked under the inbox again. Neither table
has a unique key, so a repeat would show as a second row. With the setting `reports`, an idempotent handler without the
inbox fills both tables instead, and passes its failures to `context.fail`.
"""

import json
import os
import signal
import time
from contextlib import suppress
from pathlib import Path

from sqlalchemy import create_engine, text

import jmsish
from jmsish.contrib.sqlalchemy import Outbox

config = json.loads(Path("meters.json").read_text())
engine = create_engine(config["database"])
outbox = Outbox(engine)
worker, relay = jmsish.Worker(declare=config["declare"]), outbox.relay(os.environ["JMSISH_URL"], lease=1)
options = {"max_attempts": 2, "backoff": 0.01, "dead_letter": config["dead"], **config["flow"]}


def wait_in_trap(moment, context):
    """If the test has set a trap for this moment, keep one call with several messages there until it is released."""
    if len(context.messages) > 1:
        with suppress(FileNotFoundError):
            caught = Path(f"{moment}.trap").rename(f"{os.getpid()}.caught")
            while caught.exists():
                time.sleep(0.01)


def wait_after_commit(context, call_next):
    call_next()
    wait_in_trap("after-commit", context)


wait_after_commit.takes_lists = True
inbox_by_number = outbox.inbox.with_key(lambda message: message.properties["number"])


def store(readings: list[dict], context):
    context.state["db"].execute(text("INSERT INTO stored VALUES (:number, :value)"), readings)
    for reading in readings:
        context.send(config["receipts"], json=reading["number"])
    if any(reading.get("crashes") for reading in readings):
        os.kill(os.getpid(), signal.SIGKILL)
    wait_in_trap("before-commit", context)


def store_and_report(readings: list[dict], context):
    with engine.begin() as db:
        db.execute(text("LOCK stored IN EXCLUSIVE MODE"))
        known = set(db.scalars(text("SELECT number FROM stored")))
        for index, reading in enumerate(readings):
            is_flaky = reading["number"] % 20 == 0 and context.attempt == 1
            if reading["value"] < 0 or is_flaky:
                context.fail(index, ValueError("refused"))
            elif reading["number"] not in known:
                known.add(reading["number"])
                db.execute(text("INSERT INTO stored VALUES (:number, :value)"), reading)
                db.execute(text("INSERT INTO booked VALUES (:number)"), reading)
        wait_in_trap("before-commit", context)


if config["reports"]:
    worker.listener(config["readings"], middleware=[wait_after_commit], **options)(store_and_report)
else:
    worker.listener(config["readings"], middleware=[wait_after_commit, inbox_by_number], **options)(store)


@worker.listener(config["receipts"], middleware=[outbox.inbox], **options)
def book(numbers: list[int], context):
    context.state["db"].execute(text("INSERT INTO booked VALUES (:number)"), [{"number": each} for each in numbers])
