"""Check the memory bound that the transaction benchmark measures."""

from __future__ import annotations

from tests.bench.transactions import bytes_per_transaction


def test_empty_transaction_uses_under_two_kilobytes() -> None:
    assert bytes_per_transaction(2_000) < 2_000
