"""Runs a test of the asyncio API in the sweep's simulation, where timeouts and outages take no real time."""

import asyncio
import functools
import gc
from contextlib import asynccontextmanager

from tests.generated.sweep.faults import HOST, Proxy
from tests.generated.sweep.simulation import SimulatedBroker, simulate


def simulated(test):
    @functools.wraps(test)
    def run(*arguments, **keywords):
        simulate(asyncio.wait_for(test(*arguments, **keywords), 3600))

    return run


async def settle():
    """Let frames, reconnects and callbacks finish."""
    await asyncio.sleep(2)


def count_alive(references):
    gc.collect()
    return sum(reference() is not None for reference in references)


class Node:
    """A broker behind a proxy. `attempts` counts the connections to it, in any condition."""

    def __init__(self, config=None, **options):
        self.broker = SimulatedBroker(config, **options)
        self.proxy = Proxy(self.broker.port)
        self.url = f"amqp://{HOST}:{asyncio.get_running_loop().listen(self._accept)}"
        self.failover_url = f"failover:({self.url})"
        self.is_silent = False
        self.attempts = 0

    def _accept(self):
        self.attempts += 1
        return asyncio.Protocol() if self.is_silent else self.proxy.accept()

    def cut(self):
        self.proxy.connections[-1].cut()

    def pause(self, direction):
        self.proxy.connections[-1].ends[direction].is_paused = True

    @asynccontextmanager
    async def outage(self):
        self.proxy.stays_down = True
        self.cut()
        await settle()
        yield
        self.proxy.stays_down = False
