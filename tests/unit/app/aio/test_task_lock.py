"""The lock at which a worker's tasks take turns to send."""

import asyncio

from jmsish.app.aio.concurrency import Lock


def test_waiters_pass_in_order_and_within_one_turn_of_the_loop():
    async def main():
        lock, passed = Lock(), []

        async def use(number):
            assert await lock.acquire(60)
            passed.append(number)
            lock.release()

        assert await lock.acquire(0)
        tasks = [asyncio.create_task(use(number)) for number in range(50)]
        await asyncio.sleep(0)
        assert passed == []
        lock.release()
        await asyncio.sleep(0)
        assert passed == list(range(50))
        await asyncio.gather(*tasks)

    asyncio.run(main())


def test_waiter_that_times_out_or_is_cancelled_takes_nothing():
    async def main():
        lock = Lock()
        assert await lock.acquire(0)
        assert not await lock.acquire(0)
        waiter = asyncio.create_task(lock.acquire(60))
        await asyncio.sleep(0)
        lock.release()
        waiter.cancel()
        await asyncio.wait([waiter])
        assert waiter.cancelled()
        assert await lock.acquire(0)

    asyncio.run(main())
