"""For tests of programs that use jmsish: a clock that moves only when told to, and a wire that breaks when told to."""

from jmsish.testing.controls import ClockListener, RouterNetwork, VirtualClock, cut

__all__ = ["ClockListener", "RouterNetwork", "VirtualClock", "cut"]
