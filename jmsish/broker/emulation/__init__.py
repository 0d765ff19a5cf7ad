"""Other brokers, imitated: their openings, limits and refusals, so that a program is tested against its own broker's.

`IMITATIONS` is the table; `ImitatingConnection`, `ImitatingRouter` and `ImitatingCoordinator` do what it says, each
in the place of what it is an heir of.  A broker that imitates nobody has none of them, and pays nothing.
"""

from jmsish.broker.emulation.connection import ImitatingConnection
from jmsish.broker.emulation.nodes import ImitatingRouter, LosingSettlement
from jmsish.broker.emulation.profiles import IMITATIONS, LOST, Imitation, imitation_of

__all__ = [
    "IMITATIONS", "LOST", "ImitatingConnection", "ImitatingRouter", "Imitation", "LosingSettlement", "imitation_of",
]  # fmt: skip
