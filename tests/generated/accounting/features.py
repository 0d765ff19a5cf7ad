"""The features that a system can have, and the choice of systems: at random, or to cover every pair."""

import random
from itertools import combinations
from types import SimpleNamespace

# The first value of each feature goes with every other choice.
FEATURES = {
    "source": ("queue", "topic", "durable", "shared", "shared-durable", "client-ids", "wildcard"),
    "database": ("sqlalchemy", "django", None),
    "api": ("threads", "asyncio", "coroutines"),
    "broker": ("jmsish", "artemis", "no-transactions", "rabbitmq"),
    "exchange": (False, True),  # whether the events pass through an exchange of the system's own, if it is on RabbitMQ
    "typed": (False, True, "fallback"),
    "selector": (False, True),
    "key": ("id", "custom"),
    "publisher": ("template", "outbox", "send_many"),
    "move_window": (None, 4),
    "forward": ("new", "message", "properties", "outbox"),
    "output": ("send", "reply"),
    "retry": ("hold", "requeue"),
    "outage": ("pause_on", "retry_after", "retry_after-past"),
    "batch_size": (1, 5, "auto", "shared"),
    "concurrency": (1, 3),
    "prefetch": (None, 0),
    "list_size": (None, 3, 20),
    "list_wait": (0, 0.05),
    "failure": ("raise", "fail"),
    "workers": (1, 2),
    "groups": (False, True, "hot"),
    "middleware": (None, "retry-outside", "retry-inside", "catch-inside", "fail-outside", "twice-outside"),
    "session": ("plain", "commit", "close", "hooks"),
    "engine": ("default", "begin-event", "binds", "options"),
    "pool": ("library", "driver"),
    "isolation": ("default", "read-uncommitted"),
    "ending": (None, "commit", "rollback"),
    "delay": (False, True),
    "relay_order": ("all", "group"),
    "full": (None, "reject", "block", "trickle"),
    "faults": (None, "restarts", "cuts", "failover"),
    "successor": (None, "lines", "events"),
    "instructions": (False, True),
    "local_message_expiry": (True, False),
    "storm": (False, True),
    "incident": (
        None,
        "deployments",
        "starvation",
        "failing_offline",
        "session_limit",
        "slow_suspects",
        "presettled",
        "purge",
        "refused_commits",
        "refused_sends",
    ),
    "held_claim": (False, True),
    "cancelled_call": (False, True),
    "back_pressure": (None, "slow_stop", "paused_message", "freeze"),
    "full_output": (False, True),
    "liveness": (False, True),
    "exhausted_letters": (False, True),
}

_NOT_FOR_LISTS = {
    **{name: FEATURES[name][1:] for name in ("typed", "output", "batch_size", "concurrency", "prefetch")},
    # These need a reply, or sends in the broker's transaction.
    "incident": ["session_limit", "refused_commits", "refused_sends"],
    "full_output": [True],
    "cancelled_call": [True],
    "back_pressure": FEATURES["back_pressure"][1:],  # a list sends through the outbox, so only the relay meets it
}

# Each entry lists the values that cannot be combined with one choice.
CONFLICTS = {
    ("database", None): {
        "key": ["custom"],
        "held_claim": [True],
        "cancelled_call": [True],
        "relay_order": ["group"],
        "publisher": ["outbox", "send_many"],
        "forward": ["outbox"],
        "middleware": ["fail-outside", "twice-outside"],
        "session": ["commit", "close", "hooks"],
        "engine": ["begin-event", "binds", "options"],
        "pool": ["driver"],
        "isolation": ["read-uncommitted"],
        "ending": ["commit", "rollback"],
        "delay": [True],
    },
    ("database", "django"): {
        "api": ["coroutines"],
        "session": ["close"],
        "engine": ["begin-event", "binds", "options"],
        "pool": ["driver"],
    },
    ("api", "threads"): {"cancelled_call": [True]},
    ("publisher", "send_many"): {"key": ["id"]},  # it cannot repeat a message ID
    ("pool", "driver"): {"api": ["coroutines"], "engine": ["begin-event"]},
    ("broker", "no-transactions"): {"retry": ["requeue"]},
    ("broker", "rabbitmq"): {"selector": [True]},
    ("successor", "events"): {"source": ["topic", "durable", "client-ids"]},  # these allow only one process
    ("storm", True): {"faults": [None, "restarts"]},
    ("list_size", None): {"list_wait": FEATURES["list_wait"][1:]},
    **{(name, value): _NOT_FOR_LISTS for name in ("list_size", "list_wait") for value in FEATURES[name][1:]},
}


class Features(SimpleNamespace):
    """One value of each feature, and the seed for everything else."""

    def __str__(self):
        chosen = (f"{name}={value}" for name, value in vars(self).items() if value != FEATURES.get(name, [...])[0])
        return ",".join(chosen)


def _is_possible(choice):
    return not any(
        name in choice and choice[name] in values
        for (cause, value), excluded in CONFLICTS.items()
        if choice.get(cause, ...) == value
        for name, values in excluded.items()
    )


def _complete(choice, choose, excluded, score):
    """Add the missing features to a choice, each with its best value. Return None if that is impossible."""
    for name in choose.sample(list(FEATURES), len(FEATURES)):
        if name not in choice:
            values = [value for value in FEATURES[name] if value not in excluded.get(name, ())]
            values = [value for value in choose.sample(values, len(values)) if _is_possible({**choice, name: value})]
            if not values:
                return None
            choice = {**choice, name: max(values, key=lambda value: score(choice, name, value))}  # noqa: B023
    return {name: choice[name] for name in FEATURES}


def draw(seed, excluded=None):
    """Return a random system. `excluded` maps a feature to the values that the broker or database lacks."""
    choose = random.Random(seed)
    while True:
        # The database comes first, because it would otherwise rarely be None.
        database = choose.choice(
            [each for each in FEATURES["database"] if each not in (excluded or {}).get("database", ())]
        )
        if choice := _complete({"database": database}, choose, excluded or {}, lambda *_: 0):
            return Features(**choice, seed=seed)


def pairs_of(choice):
    return {frozenset(pair) for pair in combinations([(name, choice[name]) for name in FEATURES], 2)}


def possible_pairs():
    values = [(name, value) for name, values in FEATURES.items() for value in values]
    return [frozenset((a, b)) for a, b in combinations(values, 2) if a[0] != b[0] and _is_possible(dict((a, b)))]


def cover_pairs():
    """Return a few systems that together have every possible pair of values."""
    choose, missing, systems = random.Random(0), dict.fromkeys(possible_pairs()), []

    def count_new_pairs(choice, name, value):
        return sum(frozenset((other, (name, value))) in missing for other in choice.items())

    while missing:
        if choice := _complete(dict(sorted(next(iter(missing)))), choose, {}, count_new_pairs):
            systems.append(Features(**choice, seed=len(systems)))
            for pair in pairs_of(choice):
                missing.pop(pair, None)
    return systems
