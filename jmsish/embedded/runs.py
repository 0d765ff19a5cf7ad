"""Gives views access to the current run of an embedded broker. A *run* lasts from one start to the next."""

from __future__ import annotations

from collections.abc import Callable

from jmsish.embedded.server.driver import BrokerDriver


class CurrentRun[Core]:
    """The driver and the state machine of the latest run. Views keep this object, so a restart reaches them all."""

    __slots__ = ("parts",)

    parts: tuple[BrokerDriver, Core]
    """One attribute, so that another thread never gets the driver of one run with the state machine of another."""

    def call[T](self, function: Callable[[Core], T]) -> T:
        """Call a function with the state machine, under the broker lock."""
        driver, core = self.parts
        return driver.call_when_current(lambda: function(core))
