"""A worker and the relays that run beside it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from typing import Any, NamedTuple, cast

import jmsish
from jmsish.app.signals import stop_on_hangup
from jmsish.cli.errors import CommandError, UsageError
lazy from jmsish.monitoring.snapshot import HealthSource

Host = Callable[["Service"], AbstractContextManager[bool]]
"""Encloses the run of a service, for example to monitor it. It yields whether the service is still wanted."""


class LoadError(CommandError):
    """The application's code has failed. Its ``__cause__`` needs a traceback, because one line would not locate it."""


class Service(NamedTuple):
    """What one process runs."""

    main: Any
    """A threaded or asyncio worker, or a relay if there is no worker."""
    relays: Sequence[Any]

    @property
    def is_async(self) -> bool:
        return inspect.iscoroutinefunction(self.main.run)

    def run(self, host: Host) -> None:
        """Run until a stop signal."""
        with stop_on_hangup(), host(self) as is_wanted, ExitStack() as stack:
            if not is_wanted:
                return
            for relay in self.relays:
                stack.enter_context(relay)
            if self.is_async:
                import asyncio  # slow to import, and a threaded worker does not need it

                asyncio.run(self.main.run())
            else:
                self.main.run()

    def prepare(self, step: Callable[[Service], None]) -> Service:
        """Check or adjust the service before it runs."""
        step(self)
        return self

    def require_worker(self, option: str) -> jmsish.Worker:
        if not isinstance(self.main, jmsish.Listeners):
            raise UsageError(f"{option} requires a jmsish.Worker, not only a {type(self.main).__name__}")
        return cast("jmsish.Worker", self.main)  # an asyncio worker has the same attributes

    def list_monitored(self) -> list[HealthSource]:
        from jmsish.monitoring.snapshot import has_health  # loads the HTTP server

        return list(filter(has_health, (self.main, *self.relays)))


class AsyncService(NamedTuple):
    """A service that exists only once an async factory has run on the event loop."""

    create: Callable[[AsyncExitStack], Awaitable[Service]]
    """Runs the factories, and puts their clean-up on the stack."""

    def run(self, host: Host) -> None:
        import asyncio

        with stop_on_hangup():
            asyncio.run(self._run(host))

    async def _run(self, host: Host) -> None:
        async with AsyncExitStack() as stack:
            service = await self.create(stack)
            if stack.enter_context(host(service)):
                for relay in service.relays:
                    if isinstance(relay, AbstractAsyncContextManager):
                        await stack.enter_async_context(relay)
                    else:
                        stack.enter_context(relay)
                await service.main.run()

    def prepare(self, step: Callable[[Service], None]) -> AsyncService:
        async def create(stack: AsyncExitStack) -> Service:
            return (await self.create(stack)).prepare(step)

        return AsyncService(create)


Loader = Callable[[], Service | AsyncService]
"""Imports the application. It must be picklable, because each supervised process calls it again."""
