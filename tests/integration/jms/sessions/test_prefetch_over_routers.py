"""Prefetch and redelivery behave the same through a network of four routers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.jms.api import Api
from tests.support.jms.hooks import PAIRS
from tests.support.jms.routed import ROUTED_VARIANTS, RoutedApi
from tests.support.jms.steps import create_env, expect, numbered, redelivered, send
from tests.support.scenarios.prefetch_scenarios import PrefetchScenarios


class TestOverRouters(PrefetchScenarios):
    pass


@pytest.fixture(params=PAIRS)
def api(request: pytest.FixtureRequest) -> Iterator[Api]:
    api_class, transport = ROUTED_VARIANTS[request.param]
    yield api_class(transport)


async def test_client_connects_through_the_edge_router(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    await expect(await env.consumer(), "m1")
    assert isinstance(api, RoutedApi)
    at_edge = {view.container_id for view in api.network["EA1"].connections()} - {"INT.A"}
    assert len(at_edge) == 1
    assert {view.container_id for view in api.broker.connections()} == {"INT.B"} | at_edge
    await send(env.connection, "orders", "m2")
    await env.session.commit()
    await env.queue.assert_depth(1)


async def test_rollback_keeps_the_order_and_counts_only_what_was_received(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 10))
    consumer = await env.consumer()
    for body in numbered(1, 10).split():
        await expect(consumer, body)
        await env.session.rollback()
        await expect(consumer, redelivered(body))
        await env.session.commit()
    await env.queue.assert_depth(0)


async def test_failed_batch_comes_back_singly_and_leaves_a_dead_letter(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 6))
    consumer = await env.consumer()
    assert len(await consumer.receive_many(2, 30, linger=30)) == 2
    await env.queue.assert_depth(6, acquired=2)
    await env.session.rollback()
    [first] = await consumer.receive_many(9, 30)
    await consumer.dead_letter(first, "bad")
    batches = [await consumer.receive_many(4, 30, linger=30) for _ in range(2)]
    assert [" ".join(each.body for each in batch) for batch in batches] == ["m2", numbered(3, 6)]
    await env.session.commit()
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == ["m1"]
