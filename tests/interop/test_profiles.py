"""Profiles against the real brokers: each is recognised, and its imitation has the same scorecard."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

import jmsish
from jmsish import conformance
from jmsish.profiles import PROFILES

COMPARED = [
    "redelivery-*", "commit-*", "rollback-*", "recover-*", "acknowledge-*", "closing-*", "outcome-*", "priority-*",
    "selector-*", "browse-*", "temporary-001", "expiry-*", "delay-*",
]  # fmt: skip


TRIES = 3
"""What is released at Artemis races with the next credit in its threads, so one scenario in some hundreds is out of
order there (docs/artemis.md): what differs is asked again."""


def results(card: conformance.Scorecard) -> dict[str, str]:
    return {each.scenario: each.result for each in card.results}


def scorecard(url: str, only: Iterable[str]) -> conformance.Scorecard:
    return conformance.check(url, only=only, patience=10.0)


@pytest.fixture(params=["artemis", "broker-j"])
def real(request: pytest.FixtureRequest) -> tuple[str, str]:
    """The name of a profile, and the URL of that broker."""
    return request.param, request.getfixturevalue(request.param.replace("-", "_"))


def test_it_is_recognised(real: tuple[str, str]) -> None:
    name, url = real
    with jmsish.connect(url) as connection:
        told = connection.metadata
        assert told.profile is PROFILES[name], told.remote_properties
        with jmsish.EmbeddedBroker(profile=name) as imitation, jmsish.connect(imitation.url) as other:
            assert set(other.metadata.remote_capabilities) == set(told.remote_capabilities)
            assert set(other.metadata.missing) == set(told.missing)


def test_the_imitation_has_the_same_scorecard(real: tuple[str, str]) -> None:
    name, url = real
    card = scorecard(url, COMPARED)
    with jmsish.EmbeddedBroker(profile=name) as imitation:
        expected = results(scorecard(imitation.url, COMPARED))
    found, whys = results(card), [(each.scenario, each.why) for each in card.results if each.result == conformance.FAIL]
    for _ in range(TRIES):
        differing = [scenario for scenario, result in expected.items() if found.get(scenario) != result]
        if not differing:
            break
        again = scorecard(url, differing)
        found.update(results(again))
        whys += [(each.scenario, each.why) for each in again.results if each.result == conformance.FAIL]
    assert found == expected, whys
