"""JMS conformance scenarios that can be run against any AMQP 1.0 broker.

::

    card = jmsish.conformance.check("amqp://broker:5672")
    print(card.passed, card.failed, card.not_supported)

`jmsish check URL` runs them from the command line. `scorecard` runs the scenarios, `registry` lists them and `stage`
is their fixture, which also defines the notation ``"m1[R2] none"``. The other modules hold the scenarios, by subject.
"""

from jmsish.conformance.registry import Scenario
from jmsish.conformance.scorecard import FAIL, NOT_SUPPORTED, PASS, Result, Scorecard, check, scenarios
from jmsish.conformance.stage import Stage

__all__ = ["FAIL", "NOT_SUPPORTED", "PASS", "Result", "Scenario", "Scorecard", "Stage", "check", "scenarios"]
