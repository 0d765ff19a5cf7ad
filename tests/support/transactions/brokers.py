"""Scripted transaction coordinators for testing the client."""

from __future__ import annotations

from typing import Any

from jmsish.codec.states import ACCEPTED, AmqpError, Declared
from jmsish.codec.termini import Coordinator, Source
from jmsish.codec.transactions import Declare, decode_control
from jmsish.engine.link import Link
from tests.support.protocol.peer import Peer


class CoordinatorPeer(Peer):
    """A broker whose coordinator has configurable responses."""

    control_credit = 100
    capabilities: tuple[str, ...] = ("amqp:local-transactions",)

    def __init__(self, **options: Any) -> None:
        self.commands: list[str] = []
        self.declare_answer: Any = "declared"
        self.discharge_answer: Any = ACCEPTED
        self.settles = True
        self.detach_after_discharge = False
        super().__init__(**options)

    def _attached(self, link: Link) -> None:
        if link.is_sender or not isinstance(link.remote_target, Coordinator):
            super()._attached(link)
            return
        self.coordinators.append(link)
        self._attach_control_link(link)

    def _attach_control_link(self, link: Link) -> None:
        link.attach(target=Coordinator(self.capabilities))
        link.flow(self.control_credit)

    def _delivered(self, link: Link, delivery: Any) -> None:
        if link not in self.coordinators:
            super()._delivered(link, delivery)
            return
        command = decode_control(delivery.payload)
        if isinstance(command, Declare):
            self.commands.append("declare")
            response = self.declare_answer
            if response == "declared":
                self.declared += 1
                response = Declared(b"txn-%d" % self.declared)
        else:
            self.commands.append("rollback" if command.fail else "commit")
            response = self.discharge_answer
        if response is not None and not link.writing_stopped:
            link.session.disposition(delivery, response, self.settles)
        if self.detach_after_discharge and not isinstance(command, Declare):
            link.detach(closed=True, error=AmqpError("amqp:internal-error", "coordinator failed"))
        elif link.credit == 0:
            link.flow(self.control_credit)


class BrokerJ(CoordinatorPeer):
    """Like Qpid Broker-J: advertises no capabilities and grants one credit per command."""

    control_credit = 1
    capabilities = ()


class CapabilitiesPeer(CoordinatorPeer):
    """A coordinator with exactly the given capabilities."""

    def __init__(self, capabilities: tuple[str, ...]) -> None:
        self.capabilities = capabilities
        super().__init__()


class SilentCoordinator(CoordinatorPeer):
    """Responds to the first declare, then stays silent until `resume` is called."""

    def __init__(self) -> None:
        super().__init__()
        self.discharge_answer = None

    def resume(self) -> None:
        self.discharge_answer = ACCEPTED

    def _delivered(self, link: Link, delivery: Any) -> None:
        self.declare_answer = "declared" if self.discharge_answer is not None or not self.declared else None
        super()._delivered(link, delivery)


class NoCoordinator(CoordinatorPeer):
    """A broker that refuses the control link in one of several ways."""

    def __init__(self, how: str, condition: str) -> None:
        self.how = how
        self.error = AmqpError(condition, "no such thing here")
        super().__init__()

    def _attach_control_link(self, link: Link) -> None:
        if self.how == "session ended":
            link.session.end(self.error)
        elif self.how == "attach refused":
            link.refuse(self.error)
        else:
            link.source, link.target = Source(), None
            link.refuse(None)
