"""Test utilities: a harness for whole services, a virtual clock, connection failures and router networks."""

from jmsish.testing.controls import ClockListener, VirtualClock, cut
from jmsish.testing.harness import AsyncHarness, Harness
from jmsish.testing.network import RouterNetwork

__all__ = ["AsyncHarness", "ClockListener", "Harness", "RouterNetwork", "VirtualClock", "cut"]
