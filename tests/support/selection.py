"""Chooses the tests that the README's command runs (`essential`), and those that CI leaves to tox (`extended`)."""

import zlib
from collections import defaultdict

import pytest
from hypothesis import is_hypothesis_test

# The beginnings of the essential tests' IDs. Any test with the mark `safety` is essential too.
ESSENTIAL = (
    # The rules of commit, rollback and recover: frame by frame, and through both APIs.
    "tests/protocol/",
    "tests/integration/jms/sessions/test_acknowledgement.py",
    "tests/integration/jms/sessions/test_commit.py",
    "tests/integration/jms/sessions/test_consumer_changes.py",
    "tests/integration/jms/sessions/test_context.py",
    "tests/integration/jms/sessions/test_listeners.py",
    "tests/integration/jms/sessions/test_recover.py",
    "tests/integration/jms/sessions/test_redelivery_",
    "tests/integration/jms/sessions/test_rollback.py",
    # The data that earlier releases have stored.
    "tests/compatibility/api/test_broker_compatibility.py",
    "tests/compatibility/api/test_pickles.py",
    "tests/compatibility/api/test_queued_messages.py",
    "tests/integration/cli/test_envelopes.py",
    "tests/integration/contrib/test_sqlalchemy.py::test_stored_format_1",
    "tests/integration/store/test_formats.py",
    # The examples.
    "tests/compatibility/docs/test_examples.py::test_example_in_memory",
    "tests/compatibility/docs/test_examples.py::test_pytest_examples",
    # Each package by itself. Those that only work beside a broker have no unit tests.
    "tests/unit/",
    "tests/integration/conformance/test_scenarios.py",
    "tests/integration/embedded/test_broker.py",
    "tests/integration/monitoring/test_worker.py",
    "tests/integration/otel/test_spans.py",
    "tests/integration/testing/test_harness.py",
)
# These unit tests wait for real sockets, threads or processes.
WAITING = ("tests/unit/drivers/client/", "tests/unit/embedded/server/", "tests/unit/drivers/test_frame_trace.py")
# These search, as property tests do: they try a failure at every point, or many random operations.
SEARCHING = (
    "tests/protocol/transactions/test_random_operations.py",
    "tests/unit/broker/test_full_disk.py",
    "tests/unit/broker/test_restart_model.py",
    "tests/unit/client/test_concurrent_close.py",
    "tests/unit/client/test_cut_points.py",
    "tests/unit/client/test_many_reconnects.py",
    "tests/unit/selector/test_reference_model.py",
)

ALTERNATIVES = [("sync", "aio"), ("threads", "asyncio"), ("vm", "tcp")]
# The scenarios of sessions and the tests of the drivers are absent, because there each API has code of its own.
REPEATING = (
    "tests/generated/sweep/",
    "tests/generated/accounting/test_faults.py",
    *(f"tests/integration/{name}/" for name in ("app", "cli", "router", "testing")),
)


def mark_tests(items):
    """Add the marks `extended` and `essential`. No test gets both."""
    for item in find_repetitions(items):
        item.add_marker(pytest.mark.extended)
    for item in filter(is_essential, items):
        item.add_marker(pytest.mark.essential)


def is_essential(item):
    if item.get_closest_marker("extended") or is_hypothesis_test(item.obj):
        return False
    # Some `safety` scenarios also run on real brokers.
    if item.nodeid.startswith(("tests/interop/", *WAITING, *SEARCHING)):
        return False
    return item.nodeid.startswith(ESSENTIAL) or item.get_closest_marker("safety") is not None


def find_repetitions(items):
    """Return one of every two tests that differ only in their API or their transport.

    A checksum of the test's name decides which, so both alternatives stay in use, and every run makes the same choice.
    """
    twins = defaultdict(dict)
    for item in items:
        if not item.nodeid.startswith(REPEATING):
            continue
        function, _, case = item.nodeid.partition("[")
        words = case.removesuffix("]").split("-")
        for pair in ALTERNATIVES:
            if word := next((each for each in pair if each in words), None):
                words.remove(word)
                twins[f"{function} {words}"][pair.index(word)] = item
                break
    return [both[zlib.crc32(name.encode()) % 2] for name, both in twins.items() if len(both) == 2]
