"""What a program was told about each message, to compare with what the queues hold in the end."""

from collections import Counter

CONFIRMED = "confirmed"
REFUSED = "refused"
UNKNOWN = "unknown"


def outcome_of(error):
    if error is None:
        return CONFIRMED
    return UNKNOWN if getattr(error, "outcome_unknown", False) else REFUSED


def _origin(key):
    return key.partition("/")[0]


class Ledger:
    """Messages have keys. `m1/2` is the copy that was forwarded for the second delivery of `m1`."""

    def __init__(self):
        self.seeded = []
        self.deliveries = Counter()
        self.handled = set()
        """The seeded messages that were, or may have been, acknowledged."""
        self.sends = {}
        """The outcome of each send to the target, in the order of sending."""
        self.transactions = []
        self.expected_callbacks = []
        self.callbacks = []
        self.allows_duplicates = False
        self.is_moving = False

    def is_done(self):
        return self.handled >= set(self.seeded)

    def record_transaction(self, keys, outcome):
        self.sends.update(dict.fromkeys(keys, outcome))
        self.transactions.append(keys)
        if outcome != REFUSED:
            self.handled.update(map(_origin, keys))

    def audit(self, left, arrived, is_undisturbed):
        """Yield each broken rule, given the keys that are left in the source and have arrived in the target."""
        counts = Counter(arrived)
        for key, outcome in self.sends.items():
            if outcome == CONFIRMED and not counts[key]:
                yield "a confirmed message is lost"
            if outcome == REFUSED and counts[key]:
                yield "a refused or uncommitted message arrived"
            if counts[key] > 1 and not self.allows_duplicates:
                yield "a message arrived twice"
        confirmed = [key for key in counts if self.sends.get(key) == CONFIRMED]
        if confirmed != [key for key in self.sends if key in confirmed]:
            yield "sends are out of order"
        if any(len({counts[key] for key in keys}) > 1 for keys in self.transactions):
            yield "a transaction was applied in part"
        if self.callbacks != self.expected_callbacks:
            yield "the completion callbacks did not run once each, in order"
        if len(set(left)) < len(left):
            yield "a message is in its source twice"
        places = Counter(map(_origin, left + arrived))
        for key in self.seeded:
            if self.is_moving and places[key] != 1:
                yield "a moved message is not in exactly one queue"
            if key not in self.handled and not places[key]:
                yield "an unacknowledged message is lost"
            if key in self.handled and key in left and is_undisturbed:
                yield "an acknowledgement had no effect"
