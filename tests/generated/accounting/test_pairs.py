"""Every pair of features, on the bundled broker and SQLite. `python -m tests.generated.accounting` runs more."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.generated.accounting.features import FEATURES, Features, cover_pairs, pairs_of, possible_pairs
from tests.generated.accounting.system import run

SYSTEMS = cover_pairs()
STORMS = [each for each in SYSTEMS if each.storm][:4]
# A storm takes seconds, so the other systems have theirs only in `python -m tests.generated.accounting --pairs`.
TESTED = [each if each in STORMS else Features(**vars(each) | {"storm": False}) for each in SYSTEMS]
# The same goes for incidents, of which each runs once here.
INCIDENTS = list({each.incident: each for each in TESTED if each.concurrency > 1}.values())
TESTED = [each if each in INCIDENTS else Features(**vars(each) | {"incident": None}) for each in TESTED]
# A held claim runs once for each library and API.
HELD = list({(each.database, each.api): each for each in TESTED if each.held_claim}.values())
TESTED = [each if each in HELD else Features(**vars(each) | {"held_claim": False}) for each in TESTED]
# So do cancelled calls.
CANCELLED = list({(each.database, each.api): each for each in TESTED if each.cancelled_call}.values())
TESTED = [each if each in CANCELLED else Features(**vars(each) | {"cancelled_call": False}) for each in TESTED]
# Exhausted letters run once with lists, and once without.
LETTERS = list({bool(each.list_size): each for each in TESTED if each.exhausted_letters}.values())
TESTED = [each if each in LETTERS else Features(**vars(each) | {"exhausted_letters": False}) for each in TESTED]
# These two have tests of their own, which need no system around them.
TESTED = [Features(**vars(each) | {"full_output": False, "liveness": False}) for each in TESTED]
# Back pressure and long jobs are hardest on a shared commit, which no pair of features selects. A freeze is too long.
PLAIN = {name: values[0] for name, values in FEATURES.items()} | {"database": None, "seed": 0}
SHARED = PLAIN | {"batch_size": "shared", "concurrency": 3, "full": "trickle"}
UNSHARED = PLAIN | {"source": "durable", "concurrency": 3, "groups": True}
TESTED = [Features(**vars(each) | {"back_pressure": None}) for each in TESTED] + [
    Features(**SHARED | {"successor": "lines", "back_pressure": "slow_stop"}),
    Features(**SHARED | {"successor": "events", "back_pressure": "paused_message", "api": "coroutines"}),
    # No pair of features selects an unshared subscription whose units share a consumer, either.
    Features(**UNSHARED | {"batch_size": "shared"}),
    Features(**UNSHARED | {"broker": "rabbitmq", "exchange": True}),
]
# `context.fail` takes effect only in a list without the inbox, which no pair selects either.
REPORTING = PLAIN | {"list_size": 20, "list_wait": 0.05, "failure": "fail", "workers": 2}
TESTED += [
    Features(**REPORTING | {"faults": "restarts"}),
    Features(**REPORTING | {"faults": "cuts", "retry": "requeue", "api": "coroutines"}),
]
# A refused send is overtaken only in a batch of prefetched messages.
TESTED.append(Features(**PLAIN | {"incident": "refused_sends", "batch_size": 5}))


@pytest.fixture(scope="module")
def run_with_django(tmp_path_factory):
    url = f"sqlite:///{tmp_path_factory.mktemp('django')}/shop.db"
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:  # Django's settings are global
        yield lambda features: process.submit(run, features, url).result()


def test_systems_have_every_pair():
    assert set().union(*(pairs_of(vars(each)) for each in SYSTEMS)) == set(possible_pairs())


@pytest.mark.parametrize("features", TESTED, ids=str)
def test_every_message_is_accounted_for(features, tmp_path, request):
    if features.database == "django":
        request.getfixturevalue("run_with_django")(features)
    else:
        run(features, f"sqlite:///{tmp_path}/shop.db")
