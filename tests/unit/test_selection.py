"""The choice of the tests that the README runs, and of those that CI leaves out."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.selection import ESSENTIAL, SEARCHING, WAITING, find_repetitions

ROOT = Path(__file__).parents[2]


def find(folder, cases):
    items = [SimpleNamespace(nodeid=f"tests/integration/{folder}/a.py::test[{case}]", case=case) for case in cases]
    return [item.case for item in find_repetitions(items)]


def test_each_case_keeps_one_api_and_both_apis_stay_in_use():
    found = [case.split("-") for case in find("app", [f"{api}-{n}" for n in range(20) for api in ("sync", "aio")])]
    assert [int(number) for _, number in found] == list(range(20))
    assert {api for api, _ in found} == {"sync", "aio"}


@pytest.mark.parametrize(
    ("folder", "cases"), [("app", ["sync-1", "aio-2"]), ("app", ["sync-tcp", "aio-vm"]), ("jms", ["sync", "aio"])]
)
def test_other_tests_are_kept(folder, cases):
    assert find(folder, cases) == []


@pytest.mark.parametrize("beginning", [*ESSENTIAL, *SEARCHING, *WAITING])
def test_listed_tests_exist(beginning):
    path, _, function = beginning.partition("::")
    found = list(ROOT.glob(f"{path}*"))
    assert found
    assert not function or f"def {function}" in found[0].read_text(encoding="utf-8")
