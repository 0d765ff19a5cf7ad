"""A short, seeded run of ``python -m tests.generated.fuzz conversations``, and its regression corpus."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.generated.fuzz.campaign import Campaign, replay_steps
from tests.generated.fuzz.transcript import format_steps, load, minimise, read

CORPUS = Path(__file__).parent / "corpus" / "conversations"


@pytest.mark.parametrize("seed", range(3), ids=["oversize ends the link", "no limit", "oversize ends the connection"])
def test_broker_survives_mutated_conversations(seed: int) -> None:
    report = Campaign(seed).run(300)
    assert not report.findings
    assert report.conversations >= 300 and len(report.ended) > 4, "expected a variety of error conditions"


@pytest.mark.parametrize("path", sorted(CORPUS.glob("*.txt")), ids=lambda path: path.stem)
def test_regression_corpus_passes(path: Path) -> None:
    assert [replay_steps(load(path), variant) for variant in range(3)] == [None] * 3


def test_transcript_round_trip() -> None:
    steps = [("accept", 1, True), ("receive", 1, b"AMQP"), ("receive", 1, b""), ("take", 1), ("pass", 0.5), ("look",),
             ("eof", 1), ("sweep",)]  # fmt: skip
    assert read("# a comment\n" + format_steps(steps)) == steps


def test_minimise_keeps_only_the_failing_steps() -> None:
    steps = [("take", number) for number in range(100)]
    small = minimise(steps, lambda fewer: {("take", 7), ("take", 60)} <= set(fewer))
    assert small == [("take", 7), ("take", 60)]
