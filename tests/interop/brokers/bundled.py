"""The bundled broker in its own process, so that it can be killed like the others."""

from __future__ import annotations

import sys

import jmsish
from tests.interop.brokers.base import CAPACITY, Server

_CONFIG = """
[policy]
auto_create = false

[queues.DLQ]

[vhosts."$default".groups.everyone]
users = ["*"]
remote_hosts = ["localhost"]
sources = ["*"]
targets = ["plain.*", "full.*", "missing.*", "jmsish.temporary.*"]
allow_anonymous_sender = true
allow_dynamic_source = true
may_manage = true
"""


class Bundled(Server):
    """The `jmsish broker` command with its durable store."""

    name = "bundled"
    title = profile = "jmsish"
    ready_marker = "listening on"
    dead_letter_queue = "DLQ"

    def configure(self) -> None:
        (self.folder / "broker.toml").write_text(_CONFIG)

    def command(self) -> list[str]:
        options = ["--config", "broker.toml", "--store", "data", "--port", str(self.port)]
        return [sys.executable, "-m", "jmsish", "broker", *options]

    def declare_queue(self, name: str, *, limited: bool = False) -> None:
        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            request = session.create_map_message({"durable": True, "max_messages": CAPACITY if limited else 0})
            request.properties.update(operation="CREATE", type="queue", name=name)
            request.jms_reply_to = session.create_temporary_queue()
            replies = session.create_consumer(request.jms_reply_to)
            session.create_producer(jmsish.Queue("$management")).send(request)
            status = dict(replies.receive(timeout=60).properties)
            assert status["statusCode"] == 201, status
