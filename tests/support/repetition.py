"""Finds the tests that repeat another test on the second API or transport. CI leaves those to tox."""

import zlib
from collections import defaultdict

ALTERNATIVES = [("sync", "aio"), ("threads", "asyncio"), ("vm", "tcp")]
# The scenarios of sessions and the tests of the drivers are absent, because there each API has code of its own.
FOLDERS = (
    "tests/generated/sweep/",
    "tests/generated/accounting/test_faults.py",
    *(f"tests/integration/{name}/" for name in ("app", "cli", "router", "testing")),
)


def find_repetitions(items):
    """Return one of every two tests that differ only in their API or their transport.

    A checksum of the test's name decides which, so both alternatives stay in use, and every run makes the same choice.
    """
    twins = defaultdict(dict)
    for item in items:
        if not item.nodeid.startswith(FOLDERS):
            continue
        function, _, case = item.nodeid.partition("[")
        words = case.removesuffix("]").split("-")
        for pair in ALTERNATIVES:
            if word := next((each for each in pair if each in words), None):
                words.remove(word)
                twins[f"{function} {words}"][pair.index(word)] = item
                break
    return [both[zlib.crc32(name.encode()) % 2] for name, both in twins.items() if len(both) == 2]
