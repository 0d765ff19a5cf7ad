"""Let the shared JMS scenarios run against Artemis, reading queue depths through its management address."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import jmsish
from tests.support.jms.api import AioApi, Api, QueueObserver, SyncApi

MANAGEMENT = "activemq.management"


@dataclass(frozen=True)
class QueueView:
    name: str
    depth: int
    acquired: int


class ArtemisBroker:
    """The part of EmbeddedBroker's interface that the scenarios use. `stop` only purges their queues."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.host, self.port = urlsplit(url).hostname, urlsplit(url).port
        self.connection = jmsish.connect(url)
        self.session = self.connection.create_session()
        self.producer = self.session.create_producer(self.session.create_queue(MANAGEMENT))
        self.reply_queue = self.session.create_temporary_queue()
        self.consumer = self.session.create_consumer(self.reply_queue)
        self.names: set[str] = set()

    def listen(self) -> ArtemisBroker:
        return self

    def queue(self, name: str) -> QueueView:
        self.names.add(name)
        depth = self._request(name, {"_AMQ_Attribute": "messageCount"})
        if depth is None:
            raise jmsish.InvalidDestinationError(f"Artemis has no queue {name!r}")
        return QueueView(name, depth, self._request(name, {"_AMQ_Attribute": "deliveringCount"}) or 0)

    def stop(self) -> None:
        try:
            for name in self.names | {"q", "orders"}:
                self._request(name, {"_AMQ_OperationName": "removeAllMessages"}, body="[]")
        finally:
            self.connection.close()

    def _request(self, queue: str, properties: dict[str, str], body: str | None = None) -> int | None:
        request = self.session.create_text_message(body)
        request.jms_reply_to = self.reply_queue
        request.properties.update({"_AMQ_ResourceName": f"queue.{queue}", **properties})
        self.producer.send(request, time_to_live=30)
        response = self.consumer.receive(timeout=60)
        assert response is not None, "no response from the management address of Artemis"
        if not response.properties["_AMQ_OperationSucceeded"]:
            return None
        (value,) = json.loads(response.body)
        return int(value)


class PollingQueueObserver(QueueObserver):
    """Polls for the expected depth, because a management request can overtake the scenario's own connection."""

    async def assert_depth(self, depth: int, *, acquired: int | None = None) -> None:
        await self.wait_for_depth(depth, acquired=acquired)


def create_api(name: str, url: str) -> Api:
    api: Any = {"sync": SyncApi, "aio": AioApi}[name]("tcp", PollingQueueObserver)
    api._broker = ArtemisBroker(url)
    return api  # type: ignore[no-any-return]
