"""A pool of lasting tasks. An observer may keep a database connection for each thread, so threads are reused."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from jmsish.app.aio.concurrency import Event, Task


class TaskPool[Item]:
    """Calls a function for each item, in order of submission. A slow call holds up no other while the pool has room.

    A task that leaves items behind wakes further tasks before it makes its call, twice as many each time. Quick calls
    therefore cost one extra wake-up for a whole submission, and slow calls soon have a task each.

    Args:
        function: Must not raise.
        size: The most tasks that may exist. They are started on demand.
        name: The name of each task.
    """

    def __init__(self, function: Callable[[Item], Awaitable[None]], size: int, name: str) -> None:
        self._function = function
        self._size = size
        self._name = name
        self._lock = threading.Lock()
        self._items: deque[Item] = deque()
        self._tasks: list[Task] = []
        self._count = 0  # includes the tasks that are about to be started
        self._idle: list[Event] = []
        self._waking = 0  # the tasks that have been woken or started, and have not looked for an item yet
        self._is_closed = False

    async def submit(self, items: Sequence[Item]) -> None:
        """Have the function called for each item. Make the calls here if the process cannot start any thread."""
        self._items += items
        self._wake_tasks()
        while self._items and not self._count:
            await self._function(self._items.popleft())

    async def close(self) -> None:
        """Wait until all calls have ended."""
        with self._lock:
            self._is_closed = True
            idle, self._idle = self._idle, []
            self._waking += len(idle)
        for wakeup in idle:
            wakeup.set()
        for task in self._tasks:  # a running task may still append to this list
            await task.join()

    def _wake_tasks(self) -> None:
        with self._lock:
            busy = self._count - len(self._idle)
            # Double the number of busy tasks, within the size. A task that is still waking will do so itself.
            wanted = 0 if self._waking else min(len(self._items), max(busy, 1), self._size - busy)
            # The task that has worked last goes first, so that light traffic stays with few tasks.
            woken = [self._idle.pop() for _ in range(min(wanted, len(self._idle)))]
            self._waking += wanted
            self._count += wanted - len(woken)
        for wakeup in woken:
            wakeup.set()
        for _ in range(wanted - len(woken)):
            self._start_task()

    def _start_task(self) -> None:
        try:
            self._tasks.append(Task(self._work, self._name))
        except RuntimeError:  # the process is out of threads
            with self._lock:
                self._count -= 1
                self._waking -= 1

    async def _work(self) -> None:
        was_woken = True
        while True:
            wakeup = None
            with self._lock:
                self._waking -= was_woken
                if self._items:
                    item = self._items.popleft()
                elif self._is_closed:
                    return
                else:
                    wakeup = Event()
                    self._idle.append(wakeup)
            was_woken = wakeup is not None
            if wakeup is not None:
                await wakeup.wait()
            else:
                self._wake_tasks()
                await self._function(item)
