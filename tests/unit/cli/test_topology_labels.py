"""The labels in a picture of a topology."""

from unittest.mock import Mock

import pytest

from jmsish.cli.topology import render_primitives
from jmsish.cli.topology.render_primitives import MAX_LABEL_WIDTH, truncate


@pytest.mark.parametrize(("character", "width"), [("q", 1), ("注", 2)])
def test_long_label_is_shortened_in_linear_time(monkeypatch, character, width):
    measure = Mock(wraps=render_primitives._display_width)
    monkeypatch.setattr(render_primitives, "_display_width", measure)
    assert truncate(character * 500) == character * ((MAX_LABEL_WIDTH - 1) // width) + "…"
    assert measure.call_count <= MAX_LABEL_WIDTH
