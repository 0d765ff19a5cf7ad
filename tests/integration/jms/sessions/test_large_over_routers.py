"""The scenarios of redelivery and closing, with messages of several frames, directly and through routers over TCP."""

import inspect
from contextlib import ExitStack
from functools import cached_property, wraps
from string import ascii_lowercase

import pytest

import jmsish
from jmsish import aio
from jmsish.testing import RouterNetwork
from tests.integration.jms.connections import test_close
from tests.integration.jms.sessions import (
    test_recover,
    test_redelivery_guarantees,
    test_redelivery_limits,
    test_redelivery_on_close,
    test_requeue,
    test_rollback,
)
from tests.support.jms.api import AioApi, Api, SyncApi

pytestmark = pytest.mark.extended

FRAME_SIZE = 16_384
PADDING = {"padding": "x" * 40_000}


class LargeMessageApi(Api):
    """Connects to router A of ``topology``, whose last router leads to the broker, or directly if that is empty."""

    def __init__(self, topology, stack):
        super().__init__("tcp")
        self.topology = topology
        self.stack = stack

    @cached_property
    def listener(self):
        listener = self.broker.listen()
        if not self.topology:
            return listener
        routes = dict.fromkeys(ascii_lowercase, (self.topology[-1], listener.url))
        return self.stack.enter_context(RouterNetwork(self.topology, routes=routes, transport="tcp"))["A"].listen()

    async def connect(self, url=None, **options):
        return await super().connect(url, **{"max_frame_size": FRAME_SIZE, **options})

    async def round_trip(self, connection):
        """Attach a link, because a session alone gets no further than the first router."""
        session = await connection.create_session()
        await session.create_producer(session.create_queue("barrier"))
        await session.close()


class LargeSyncApi(LargeMessageApi, SyncApi):
    pass


class LargeAioApi(LargeMessageApi, AioApi):
    pass


def with_padding(send):
    @wraps(send)
    def padded(*arguments, properties=None, **options):
        return send(*arguments, properties={**PADDING, **(properties or {})}, **options)

    return padded


@pytest.fixture(
    params=[(LargeSyncApi, ""), (LargeAioApi, "A"), (LargeSyncApi, "A-B")], ids=["direct", "one router", "two routers"]
)
def api(request, monkeypatch):
    for producer in (jmsish.MessageProducer, aio.MessageProducer):
        monkeypatch.setattr(producer, "send", with_padding(producer.send))
    api_class, topology = request.param
    with ExitStack() as stack:
        yield api_class(topology, stack)


def scenarios_of(module, without=None):
    """Return a test class with the module's scenarios."""
    found = inspect.getmembers(module, inspect.iscoroutinefunction)
    tests = {name: staticmethod(test) for name, test in found if name.startswith("test_") and test is not without}
    return type("Scenarios", (), tests)


TestRollback = scenarios_of(test_rollback)
TestRecover = scenarios_of(test_recover)
# A consumer's prefetch does not count a message that is still arriving, even without a router.
TestRequeue = scenarios_of(test_requeue, without=test_requeue.test_prefetched_messages_are_unavailable_to_others)
TestGuarantees = scenarios_of(test_redelivery_guarantees)
TestLimits = scenarios_of(test_redelivery_limits)
TestRedeliveryOnClose = scenarios_of(test_redelivery_on_close)
# This scenario counts the broker's connections, and a router has one of its own.
TestClose = scenarios_of(test_close, without=test_close.test_connection_close_closes_all_children)
