"""API variants that reach the broker through a link route across four routers."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from jmsish import aio
from jmsish.testing import RouterNetwork
from tests.support.jms.api import AioApi, Api, SyncApi

ROUTED = "orders"
"""The address prefix that is routed to the broker."""


class RoutedApi(Api):
    """Connects clients to the edge router EA1. The broker is attached to INT.B."""

    def __init__(self, transport: str) -> None:
        super().__init__(transport)
        self._network: RouterNetwork | None = None

    @property
    def network(self) -> RouterNetwork:
        """The router network, started on first use."""
        if self._network is None:
            routes = {ROUTED: ("INT.B", super().url)}
            self._network = RouterNetwork("EA1-INT.A-INT.B-EB1", routes=routes, transport=self.transport)
            self._network.start()
        return self._network

    @property
    def url(self) -> str:
        return str(self.network["EA1"].url)

    async def round_trip(self, connection: aio.Connection) -> None:
        """Attach a link, because a session alone gets no further than the edge router."""
        session = await connection.create_session()
        producer = await session.create_producer(session.create_queue(f"{ROUTED}.barrier"))
        await producer.close()
        await session.close()

    async def _run_and_clean_up(self, scenario: Coroutine[Any, Any, None]) -> None:
        try:
            await super()._run_and_clean_up(scenario)
        finally:
            if self._network is not None:
                self._network.stop()


class RoutedSyncApi(RoutedApi, SyncApi):
    """The sync API through the router network."""


class RoutedAioApi(RoutedApi, AioApi):
    """The asyncio API through the router network."""


ROUTED_VARIANTS: dict[str, tuple[type[Api], str]] = {
    "sync-vm": (RoutedSyncApi, "vm"),
    "sync-tcp": (RoutedSyncApi, "tcp"),
    "aio-vm": (RoutedAioApi, "vm"),
    "aio-tcp": (RoutedAioApi, "tcp"),
}
