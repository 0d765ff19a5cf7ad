"""Timeouts of the asyncio client."""

import asyncio
from functools import partial

from jmsish.drivers.client import aio_timeouts


def test_only_pending_timeouts_expire(monkeypatch):
    monkeypatch.setattr(aio_timeouts, "GRACE_SECONDS", 0.01)

    async def main():
        timeouts, expired = aio_timeouts.Timeouts(asyncio.get_running_loop()), asyncio.Queue()
        for seconds in (-1, 0.005, 0.02, 0.02):  # the last one needs a second grace period
            cancelled, kept = partial(expired.put_nowait, "cancelled"), partial(expired.put_nowait, "kept")
            timeouts.start(cancelled, seconds)
            timeouts.start(kept, seconds)
            timeouts.cancel(cancelled)
            assert await asyncio.wait_for(expired.get(), 30) == "kept"
            timeouts.cancel(kept)
        assert expired.empty() and not timeouts._timers and not timeouts._unscheduled

    asyncio.run(main())


def test_cancellation_wins_over_a_simultaneous_result():
    async def main():
        result = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(aio_timeouts.wait_for(result, 30))
        await asyncio.sleep(0)
        result.set_result(None)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    asyncio.run(main())
