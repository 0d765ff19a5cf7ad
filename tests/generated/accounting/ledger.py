"""What must happen to each message, what did happen, and the comparison of the two.

A service handles *items*. An event such as "3-paid" leads to the lines "3-paid/0" and "3-paid/1", and line 0 to two
more pages in the same queue. Each call of a handler gets a number, which it writes to the database and into its output.
A call with a list gets a number for each of its items.
"""

import itertools
import threading
from collections import Counter, defaultdict
from contextlib import ExitStack
from typing import NamedTuple

TYPES = ("placed", "paid")
ORDERS = 3
GROUPS = 2
FATES = {"good": 9, "flaky": 3, "outage": 1, "poison": 3, "permanent": 1, "unheard": 1, "caught": 1}
FLAKY_FAILURES = 2
OUTAGE_FAILURES = 9
STORM_CUTS = 10  # above the default max_deliveries, and below the limit of a quorum queue


class Item(NamedTuple):
    service: str
    name: str

    @property
    def is_event(self):
        return "/" not in self.name

    @property
    def order(self):
        return int(self.name.partition("-")[0])

    @property
    def parent(self):
        return Item(self.service, self.name.rpartition("/")[0])

    @property
    def children(self):
        _, *path = self.name.split("/")
        endings = ("0", "1") if not path else ("0",) if path[0] == "0" and len(path) < 3 else ()
        return [Item(self.service, f"{self.name}/{ending}") for ending in endings]


class Ledger:
    def __init__(self, choose, services, can_replay_events, catches):
        self.events = [f"{order}-{kind}" for order in range(ORDERS) for kind in TYPES]
        self.garbled = {name for name in self.events if choose.random() < 0.05}
        self.services = services
        self.fates = {}
        todo = [Item(service, name) for service in services for name in self.events]
        for item in todo:
            (fate,) = choose.choices(list(FATES), list(FATES.values()))
            cannot_replay = fate == "poison" and item.is_event and not can_replay_events
            if item.name in self.garbled or cannot_replay or (fate == "caught" and not catches):
                fate = "permanent"
            if item.is_event and item == todo[-1] and fate in ("permanent", "caught"):  # no event has led to a line
                self.garbled.discard(item.name)
                fate = "good"
            self.fates[item] = fate
            if fate not in ("permanent", "caught"):
                todo += item.children
        self.calls = Counter()
        self.outputs = defaultdict(list)  # the numbers of the calls whose output arrived
        self.dead = {}  # with the reason
        self.cured = set()  # poison that has been dead-lettered, and now succeeds
        self.endings = {}  # good items whose first call ends the inbox's transaction, with "commit" or "rollback"
        self.problems = []  # what handlers and hooks saw, since they cannot fail the test themselves
        self._ended = set()
        self._overtaken = set()
        self._running = Counter()
        self._attempts = {}
        self._numbers, self._lock = itertools.count(1), threading.Lock()

    def record_call(self, item, is_alone):
        """Return the call's number, and which of the item's calls it is.

        A call with other items does not count. An item that fails therefore does so until it is alone, and then needs
        all of its attempts.
        """
        with self._lock:
            count = self.calls[item] + 1
            if is_alone:
                self.calls[item] = count
            return next(self._numbers), count

    def record_reported_failure(self, item, count):
        """Count a call that has passed the item to `context.fail`. The rest of that call overtakes the item."""
        with self._lock:
            self.calls[item] = max(self.calls[item], count)
            self._overtaken.add(item)

    def take_ending(self, items):
        """Return whether the call for these items must end the inbox's transaction. A commit affects all of them."""
        with self._lock:
            endings = {self.endings[item] for item in items if item in self.endings and item not in self._ended}
            if "commit" in endings:
                self.endings.update(dict.fromkeys(items, "commit"))
            self._ended.update(item for item in items if item in self.endings)
            return bool(endings)

    def running(self, worker, calls):
        """Enclose a call, and check that the worker makes no other for the same message group."""
        stack = ExitStack()  # unlike a generator, this leaves a frozen exception alone
        for group, item in {each.message.properties.get("JMSXGroupID"): each.item for each in calls}.items():
            if group is not None and self._count_running((worker, group), 1) > 1:
                self.problems.append(f"{item} ran beside another call of {group}")
            stack.callback(self._count_running, (worker, group), -1)
        return stack

    def _count_running(self, key, change):
        with self._lock:
            self._running[key] += change
            return self._running[key]

    def record_attempt(self, item, message_id, attempt):
        """Check that no attempt has been forgotten."""
        with self._lock:
            if attempt < self._attempts.get((item, message_id), 0):
                self.problems.append(f"{item} went back to attempt {attempt}")
            self._attempts[item, message_id] = attempt

    @property
    def expected(self):
        return {item for item, fate in self.fates.items() if fate not in ("permanent", "caught")}

    def unfinished(self):
        """Return the items that have yet to reach their end."""
        ends = {"permanent": self.dead, "caught": self.calls}
        return [item for item, fate in self.fates.items() if item not in ends.get(fate, self.outputs)]

    def list_pending(self):
        """Return the unfinished items that are known to have been sent."""
        return [item for item in self.unfinished() if item.is_event or item.parent in self.outputs]

    def check_dead_letters(self):
        innocent = {item: why for item, why in self.dead.items() if self.fates.get(item) not in ("poison", "permanent")}
        innocent = {item: why for item, why in innocent.items() if not self.is_partly_committed(item)}
        _require_none(innocent.items(), "good messages were dead-lettered")

    def is_partly_committed(self, item):
        """Return whether an item has rightly been dead-lettered because its handler committed."""
        return self.endings.get(item) == "commit" and "a replay repeats it" in (self.dead.get(item) or "")

    def check_partial_commits(self):
        """Check that no such line was simply retried. An event has a second copy, which may finish the run sooner."""
        lines = [item for item, ending in self.endings.items() if ending == "commit" and not item.is_event]
        _require_none([item for item in lines if item not in self.dead], "partly committed work was repeated unasked")

    def check_outputs(self, may_repeat, excused=()):
        _require_none(self.unfinished(), "messages were lost")
        _require_none(self.problems, "handlers saw something wrong")
        _require_none(self.outputs.keys() - self.expected, "a failed call's output was sent")
        if not may_repeat:
            repeated = [item for item, calls in self.outputs.items() if len(calls) > 1 and item not in excused]
            _require_none(repeated, "outputs were duplicated")
        assert any(not item.is_event for item in self.outputs), "the system did no work"

    def check_effects(self, effects):
        """Check that each item changed the database once, in the very call whose output was sent."""
        stored = defaultdict(list)
        for service, name, call in effects:
            stored[Item(service, name)].append(call)
        _require_none([item for item, calls in stored.items() if len(calls) > 1], "effects were duplicated")
        items = stored.keys() | self.outputs.keys()
        differing = [item for item in items if set(stored[item]) != set(self.outputs.get(item, ()))]
        _require_none(differing, "the database and the outputs disagree")

    def check_order(self, groups):
        """Check that each service handled the events of each group in the order of their publication."""
        for service, group in itertools.product(self.services, range(groups)):
            items = [Item(service, name) for name in self.events]
            items = [each for each in items if each.order % groups == group and each in self.outputs]
            items = [each for each in items if each not in self.dead and each not in self._overtaken]
            handled = sorted(items, key=lambda item: min(self.outputs[item]))
            assert handled == items, f"events were reordered: {handled}"


def _require_none(found, fault):
    assert not found, f"{fault}: {sorted(found)}"
