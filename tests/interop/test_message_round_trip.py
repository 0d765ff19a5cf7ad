"""Every type of message, property, id and header keeps its value and type between jmsish and Qpid JMS."""

from __future__ import annotations

import pytest

from tests.interop.round_trip import RESENT, SERIALISED, UNCHANGED, RoundTrip, run_round_trip


@pytest.fixture(scope="module")
def trip(broker_url: str) -> RoundTrip:
    return run_round_trip(broker_url)


@pytest.mark.parametrize("name", UNCHANGED)
def test_jmsish_to_java(trip: RoundTrip, name: str) -> None:
    assert trip.java[name]["received"] == trip.sent[name]


@pytest.mark.parametrize("name", UNCHANGED)
def test_java_to_jmsish(trip: RoundTrip, name: str) -> None:
    assert "error" not in trip.java[name], trip.java[name]["error"]
    assert trip.returned[name] == trip.java[name]["sent"]


def test_serialised_java_object_is_forwarded_unchanged(trip: RoundTrip) -> None:
    first, returned, second = trip.java[SERIALISED], trip.returned[SERIALISED], trip.java[RESENT[SERIALISED]]
    assert first["received"] == trip.sent[SERIALISED]
    assert returned["type"] == "ObjectMessage"
    java_class, data = returned["body"]
    assert java_class == "byte[]" and data.startswith("aced0005")  # Java serialisation magic and version
    assert second["received"]["type"] == "ObjectMessage"
    assert second["received"]["body"] == first["sent"]["body"] == first["received"]["body"]
