"""A pytest plugin that keeps only the test functions that were added or edited since a commit.

Usage: ``python -m pytest -p tests.support.changed_tests --changed-since COMMIT``.
"""

import functools
import inspect
import re
import subprocess
from pathlib import Path

import pytest

DIFF = ("git", "diff", "--no-color", "--no-ext-diff", "--no-prefix", "--unified=0")


def pytest_addoption(parser):
    parser.addoption("--changed-since", metavar="COMMIT", required=True, help="run the tests that differ from COMMIT")


@functools.cache
def find_changed_lines(root, commit):
    """Return the numbers of the new and edited lines of each file in ``tests``."""
    diff = subprocess.check_output([*DIFF, commit, "--", "tests/*.py"], cwd=root, encoding="utf-8")
    changed = {}
    for line in diff.split("\n"):
        if line.startswith("+++ "):
            numbers = changed[(root / line[4:]).resolve()] = set()
        elif hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            first = int(hunk[1])
            numbers.update(range(first, first + int(hunk[2] or 1)))
    return changed


def pytest_ignore_collect(collection_path, config):
    """Do not import a file that is unchanged and uses no changed scenarios, since collecting the suite is slow."""
    changed = find_changed_lines(config.rootpath, config.option.changed_since)
    if not collection_path.match("test_*.py") or collection_path.resolve() in changed:
        return None
    source = collection_path.read_text(encoding="utf-8")
    return None if any(path.stem in source for path in changed if "scenarios" in path.parts) else True


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    changed = find_changed_lines(config.rootpath, config.option.changed_since)

    @functools.cache
    def has_changed(function):
        # A scenario's function is in tests/support, and not in the file that runs it.
        numbers = changed.get(Path(function.__code__.co_filename).resolve())
        if not numbers:
            return False
        lines, first = inspect.getsourcelines(function)
        return not numbers.isdisjoint(range(first, first + len(lines)))

    items[:] = [item for item in items if has_changed(inspect.unwrap(item.function))]
