"""Test utilities: a virtual clock, simulated connection failures and in-process router networks."""

from jmsish.testing.controls import ClockListener, VirtualClock, cut
from jmsish.testing.network import RouterNetwork

__all__ = ["ClockListener", "RouterNetwork", "VirtualClock", "cut"]
