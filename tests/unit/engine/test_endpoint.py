"""Exhaustive tests of the endpoint state table."""

from __future__ import annotations

import itertools

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.engine.endpoint import (
    LOCAL_CLOSE,
    LOCAL_OPEN,
    REMOTE_CLOSE,
    REMOTE_OPEN,
    STATE_NAMES,
    TRANSITIONS,
    UNMAPPED,
    Endpoint,
)

STEPS = (LOCAL_OPEN, REMOTE_OPEN, LOCAL_CLOSE, REMOTE_CLOSE)


def expected_states(history: tuple[int, ...]) -> tuple[str, str] | None:
    """Return the expected local and remote states after ``history``, or None if it is invalid."""
    ends = {"local": "new", "remote": "new"}
    for step in history:
        side = "local" if step in (LOCAL_OPEN, LOCAL_CLOSE) else "remote"
        before, after = ("new", "open") if step in (LOCAL_OPEN, REMOTE_OPEN) else ("open", "closed")
        if ends[side] != before:
            return None
        ends[side] = after
    return ends["local"], ends["remote"]


def test_table_matches_the_reference_model() -> None:
    pairs: dict[int, tuple[str, str]] = {}
    for length in range(6):
        for history in itertools.product(STEPS, repeat=length):
            expected = expected_states(history)
            endpoint = Endpoint()
            try:
                for step in history:
                    endpoint.advance(step)
            except EngineStateError:
                assert expected is None, history
                continue
            assert expected is not None, history
            assert pairs.setdefault(endpoint.state, expected) == expected
            assert (endpoint.local_open, endpoint.remote_open) == (expected[0] == "open", expected[1] == "open")
            assert (endpoint.local_closed, endpoint.remote_closed) == (
                expected[0] == "closed",
                expected[1] == "closed",
            )
    assert len(pairs) == len(set(pairs.values())) == len(TRANSITIONS) == len(STATE_NAMES)


@pytest.mark.parametrize("state", range(len(TRANSITIONS)), ids=STATE_NAMES)
@pytest.mark.parametrize("step", STEPS)
def test_allows_agrees_with_advance(state: int, step: int) -> None:
    endpoint = Endpoint()
    endpoint.state = state
    if endpoint.allows(step):
        endpoint.advance(step)
        assert endpoint.state == TRANSITIONS[state][step] != UNMAPPED
    else:
        with pytest.raises(EngineStateError, match=STATE_NAMES[state]):
            endpoint.advance(step)
        assert endpoint.state == state
