"""The public API stays compatible with every release."""

import json
from pathlib import Path

import pytest

from tests.api.snapshot import compare, snapshot


@pytest.mark.parametrize("record", sorted(Path(__file__).parent.glob("api-*.json")), ids=lambda path: path.stem)
def test_api_is_compatible_with_release(record):
    released = json.loads(record.read_text(encoding="utf-8"))
    current = snapshot(compact=False)
    assert [f"{key}: {text}" for key, entry in released.items() for text in compare(entry, current.get(key))] == []
