"""The client's profiles and the bundled broker's emulations agree with the real brokers."""

import pytest

import jmsish
from jmsish import conformance
from jmsish.profiles import PROFILES
from tests.interop.lab.rows import REDELIVERY, SUBSCRIPTIONS, run_scenarios
from tests.interop.support import JAVA_BROKERS, on_brokers

COMPARED = [
    *(f"{prefix}*" for prefix in REDELIVERY + SUBSCRIPTIONS),
    "acknowledge-*", "closing-*", "outcome-*", "priority-*", "selector-*", "browse-*", "temporary-001", "expiry-*",
    "delay-*",
]  # fmt: skip

NOT_EMULATED = {}
"""Scenarios that fail on the real broker but pass on its emulation."""

emulated_brokers = on_brokers(*JAVA_BROKERS, "rabbitmq:quorum")


@pytest.fixture
def emulation(server):
    with jmsish.EmbeddedBroker(profile=server.profile) as broker:
        yield broker


@emulated_brokers
def test_profile_and_capabilities(server, emulation):
    with jmsish.connect(server.url) as real, jmsish.connect(emulation.url) as emulated:
        assert real.metadata.profile is PROFILES[server.profile]
        assert emulated.metadata.broker_version == real.metadata.broker_version
        assert set(emulated.metadata.remote_capabilities) == set(real.metadata.remote_capabilities)
        assert set(emulated.metadata.missing) == set(real.metadata.missing)


@emulated_brokers
def test_emulation_has_the_same_scorecard(server, emulation):
    queue = emulation.declare_queue("shared").name if server.name == "rabbitmq" else None
    card = conformance.check(emulation.url, only=COMPARED, queue=queue, patience=10.0)
    expected = {result.scenario: result.result for result in card.results}
    expected.update(dict.fromkeys(NOT_EMULATED.get(server.name, ()), conformance.FAIL))
    actual = run_scenarios(server, COMPARED)
    # On Artemis a release races with the next credit, which reorders about one scenario in several hundred.
    for _ in range(3):
        if differing := [name for name in expected if actual[name] != expected[name]]:
            actual.update(run_scenarios(server, differing))
    assert actual == expected
