"""A deployment in the middle of a run: one worker stops beside a long job, and a successor takes over its listener.

The job lasts until the rest of the system has finished everything that need not wait for it. A worker that keeps more
messages than the manual allows therefore never gets to the end of its stop.
"""

import asyncio
import math
import threading
from collections import defaultdict

import jmsish
from tests.generated.accounting.ledger import Item


class Deployment:
    """Makes one call a long job, and replaces the worker that runs it. `features.successor` names the listener."""

    def __init__(self, features, ledger, choose, is_classic):
        self._features, self._ledger, self._is_classic = features, ledger, is_classic
        self._is_for_events = features.successor == "events"
        candidates = [item for item in ledger.fates if item.is_event == self._is_for_events]
        self._messages_before = choose.randrange(len(candidates) // 2)
        self.may_begin = threading.Lock()
        """Held during a restart, which would wait for the long job."""
        self.successors = {}
        """By the name of the service."""
        self.old_worker = self._item = None
        self._max_waiting = None  # known once the successor has started
        self._may_end = threading.Event()
        self._has_stopped = False
        self._finishers = defaultdict(list)  # for each item, the workers in which a call has succeeded

    # For the handlers

    def create_middleware(self, service, worker):
        """Return middleware that makes one call long. It must be outermost, because the inbox locks all of SQLite."""

        def hold(context, call_next):
            if self._begin_job(service, worker, context):
                self._may_end.wait()
            return note_success(context, call_next())

        async def hold_async(context, call_next):
            if self._begin_job(service, worker, context):
                while not self._may_end.is_set():
                    await asyncio.sleep(0.01)
            return note_success(context, await call_next())

        def note_success(context, reply):
            for message in context.messages:
                self._finishers[Item(service, message.properties["item"])].append(worker)
            return reply

        hold.takes_lists = hold_async.takes_lists = True
        return hold_async if self._features.api == "coroutines" else hold

    def _begin_job(self, service, worker, context):
        item = Item(service, context.messages[0].properties["item"])
        if item.is_event != self._is_for_events or not self.may_begin.acquire(blocking=False):
            return False
        try:
            self._messages_before -= len(context.messages)
            if begins := self._messages_before < 0 and self._item is None:
                self._item, self.old_worker = item, worker
            return begins
        finally:
            self.may_begin.release()

    # For the system

    @property
    def is_under_way(self):
        return self.old_worker is not None and not self._has_stopped

    def advance(self, start_worker):
        """Take the next step, if it is due."""
        if not self.is_under_way:
            return
        if self._max_waiting is None:
            self._max_waiting = self._count_reserved(self.old_worker.health.transactional)
            if self._features.source != "shared":  # that subscription would end with the old worker's consumers
                has_stopped(self.old_worker)
            start_worker(self.successors[self._item.service])
        self._has_stopped = has_stopped(self.old_worker)
        if not self._may_end.is_set():
            assert not self._has_stopped, f"the stop did not wait for the handler of {self._item}"
            waiting = self._list_waiting()
            if len(waiting) <= self._max_waiting and all(map(self._has_same_listener, waiting)):
                self.end_job()

    def end_job(self):
        self._may_end.set()

    def check_finished(self):
        if self.is_under_way:
            assert self._may_end.is_set(), (
                f"beside an idle successor, more than {self._max_waiting} messages waited for the long job "
                f"{self._item} of a stopping worker: {self._list_waiting()}"
            )
            raise AssertionError(f"the stop went on after its last handler, that of {self._item}, had returned")

    def list_handed_over(self):
        """Return the items that the old worker has returned after their handler's success, and those they lead to."""
        old = self.old_worker
        items = [item for item, workers in self._finishers.items() if workers.count(old) == 1 < len(workers)]
        for item in items:
            items += item.children
        return items

    def _list_waiting(self):
        return [item for item in self._ledger.list_pending() if item != self._item]

    def _has_same_listener(self, item):
        return (item.service, item.is_event) == (self._item.service, self._item.is_event)

    def _count_reserved(self, is_transacted):
        """Return how many other messages the old worker may keep until the long job ends, by the worker's reference."""
        features = self._features
        inherits_groups = self._is_for_events or features.forward != "new"
        if features.groups == "hot" or (features.groups and inherits_groups):
            return math.inf  # a group stays with its consumer
        if size := features.list_size:
            # The unit's prefetch, the rest of its list, and the retries that wait for the list.
            return size + (size - 1) + size * (features.retry == "requeue")
        # Units give back what an automatic batch has read ahead, except on Classic, where only a close could do that.
        is_given_back = isinstance(features.batch_size, str) and not self._is_classic
        yields_to_others = features.concurrency > 1 and (features.batch_size == 1 or is_given_back)
        if is_transacted and (features.prefetch == 0 or yields_to_others):
            return 0
        if features.prefetch == 0:
            size = 0
        elif isinstance(features.batch_size, str):
            return math.inf  # an automatic batch can be larger than this system
        else:
            size = features.batch_size
        if is_transacted:
            return size + (size - 1)  # the unit's prefetch, and the earlier messages of its batch
        # The units share a consumer, which stays open for the long job. Each has a prefetch and a message in hand.
        return features.concurrency * (size + 1) - 1


def has_stopped(worker):
    """Tell a worker to stop, and return whether it has."""
    try:
        worker.stop(0)
    except jmsish.OperationTimeoutError:
        return False
    return True
