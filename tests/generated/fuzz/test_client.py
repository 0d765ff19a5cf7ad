"""A short, seeded run of ``python -m tests.generated.fuzz brokers``."""

from __future__ import annotations

from tests.generated.fuzz.client import fuzz_client


def test_client_raises_only_jms_errors() -> None:
    ended = fuzz_client(150)
    assert ended["done"] > 500 and len(ended) > 3, "expected both successes and a variety of errors"
