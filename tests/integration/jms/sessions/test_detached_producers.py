"""A producer that the broker detaches fails only a transaction that has sent through it."""

import pytest

import jmsish
from tests.support.jms.steps import create_env


async def reply_and_lose_the_queue(api, commits_first):
    env = await create_env(api, "transacted")
    api.broker.declare_queue("replies")
    await (await env.session.create_producer("replies")).send("reply")
    if commits_first:
        await env.session.commit()
    await (await env.session.create_producer("orders")).send("m1")
    await api.barrier()
    api.broker.delete_queue("replies")
    await api.barrier()
    return env


async def test_producer_of_an_earlier_transaction_does_not_fail_the_commit(api):
    env = await reply_and_lose_the_queue(api, commits_first=True)
    await env.session.commit()
    await env.queue.assert_depth(1)


async def test_producer_of_the_open_transaction_fails_the_commit(api):
    env = await reply_and_lose_the_queue(api, commits_first=False)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await env.session.commit()
