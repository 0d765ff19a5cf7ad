"""A lost machine's inbox claim, on a system's database, with its API and flow."""

from unittest.mock import patch

import jmsish
from jmsish.contrib import claim_limits
from jmsish.contrib.inbox import inbox_key
from tests.support.app import TIMEOUT, wait_for


def outlast_held_claim(system):
    """A worker waits for the claim, stops, starts and waits again. Once the claim is gone, each message is handled."""
    database, names = system.database, list("abcd")
    source, dead = system.declare("held.in"), system.declare("held.dead")
    worker, finished = system.create_worker(is_exposed=False), []

    def handle(message):
        """The inbox's record is the effect."""

    async def handle_async(message):
        handle(message)

    options = {"dead_letter": dead, "max_attempts": 1, "max_pause": 0, "backoff": 0.01, **system.flow}
    register = worker.listener(source, middleware=[database.inbox], **options)
    register(handle_async if system.features.api == "coroutines" else handle)
    worker.observer(lambda context, error: finished.append((context.message.body, error)))
    with jmsish.JMSTemplate(system.url) as jms:
        for name in names:
            jms.send(source, name, message_id=f"ID:{name}")
    keys = [inbox_key(f"queue://{source}", None, f"ID:{name}") for name in names]
    seconds = 1 if database.vendor == "mysql" else 0.05
    with patch.object(claim_limits, "MAX_WAIT_SECONDS", seconds), database.engine.connect() as holder:
        holder.exec_driver_sql(f"INSERT INTO jmsish_inbox VALUES ('{keys[1]}', 0)")
        with worker:
            wait_for(lambda: worker.health.paused)
            worker.stop(TIMEOUT)
        with worker:
            wait_for(lambda: worker.health.paused)
            holder.rollback()
            wait_for(lambda: len(finished) >= len(names))
    assert sorted(finished) == [(name, None) for name in names]
    assert set(keys) <= {key for key, _ in database.query("SELECT * FROM jmsish_inbox")}
