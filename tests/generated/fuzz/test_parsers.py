"""A short, seeded run of ``python -m tests.generated.fuzz parsers``, and its regression corpus."""

from __future__ import annotations

import pytest

from tests.generated.fuzz.parsers import TARGETS
from tests.generated.fuzz.unguided import corpus_of, feed, run_input

INPUT_COUNTS = {"websocket": 300, "url": 300, "management": 300}
"""Input counts for slow targets. The default is 1000."""


@pytest.mark.parametrize("name", TARGETS)
def test_parser_survives_corrupted_input(name: str) -> None:
    if name == "websocket":
        pytest.importorskip("wsproto")
    assert feed(name, INPUT_COUNTS.get(name, 1000)) == {}


@pytest.mark.parametrize("name", TARGETS)
def test_corpus_passes(name: str) -> None:
    if name == "websocket":
        pytest.importorskip("wsproto")
    assert [run_input(TARGETS[name], data) for data in corpus_of(name)] == [None] * len(corpus_of(name))
