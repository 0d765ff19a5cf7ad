"""A scripted peer that joins the network as a router."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from jmsish.broker.router.control import CONTROL, Update, encode_update
from jmsish.broker.router.roles import CAPABILITIES, identity_properties
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from tests.support.broker.world import Peer
from tests.support.router.network import Network, RouterAdapter


class FakeNeighbour(Peer):
    """A fake neighbouring router. `on_attach` handles each link that the real router attaches."""

    def __init__(
        self,
        network: Network,
        at: str,
        *,
        router: str = "INT.X",
        mode: str | None = None,
        on_attach: Callable[[Any], None] | None = None,
        with_control: bool = True,
    ) -> None:
        mode = mode or ("edge" if router.startswith("E") else "interior")
        role = "edge" if mode == "edge" else "inter-router"
        self.on_attach = on_attach or (lambda link: link.attach())
        self.attached: list[Any] = []
        """Sender links attached by the router."""
        self.updates: list[bytes] = []
        """Routing updates received."""
        self.arrived: list[Any] = []
        """Messages received."""
        super().__init__(
            RouterAdapter(network, network[at]),  # type: ignore[arg-type]
            router,
            offered_capabilities=(CAPABILITIES[role],),
            properties=identity_properties(router, mode),
        )
        network.peers.append(self)
        self.network = network
        self.control: Any = None
        self.number = 0
        network.run()
        if with_control:
            self.attach_control()

    def attach_control(self, name: str = "control") -> Any:
        self.control = self.session.sender(
            name, source=Source(address=CONTROL), target=Target(address=CONTROL), context=self
        )
        self.network.run()
        return self.control

    def advertise(
        self, add: Mapping[str, int] | None = None, remove: Sequence[str] = (), *, number: int | None = None
    ) -> None:
        """Send a routing update, by default with the next sequence number."""
        self.send_control(
            encode_update(Update(self.number if number is None else number, dict(add or {}), list(remove)))
        )
        self.number += 1

    def send_control(self, data: bytes) -> None:
        """Send arbitrary bytes on the control link."""
        self.control.send(data, settled=True)
        self.network.run()

    @property
    def close_reason(self) -> str:
        """The error with which the router closed the connection."""
        (error,) = self.closed
        return str(error)

    def _record(self, event: tuple[Any, ...]) -> None:
        kind = event[0]
        if kind == events.BEGUN and not event[1].local_open:
            event[1].accept_begin()
        elif kind == events.ATTACHED and event[1].context is None:
            link = event[1]
            link.context = self
            if link.remote_target is not None and getattr(link.remote_target, "address", None) == CONTROL:
                link.attach()
                link.flow(1000)
            else:
                self.attached.append(link)
                self.on_attach(link)
        elif kind == events.DELIVERED and event[1].context is self:
            event[2].context = []
            address = getattr(event[1].remote_target, "address", None)
            (self.updates if address == CONTROL else self.arrived).append(event[2])
        elif kind == events.DETACHED and event[1].context is self:
            event[1].detach()
        elif kind == events.DETACHED:
            event[1].context.error = event[3]
            event[1].detach()
        elif kind == events.DISPOSED:
            pass
        else:
            super()._record(event)


def refusing(condition: str = "test:no", text: str = "not here") -> Callable[[Any], None]:
    """Return an attach handler that refuses each link."""
    return lambda link: link.refuse(AmqpError(condition, text))


def accepting(credit: int = 100) -> Callable[[Any], None]:
    """Return an attach handler that accepts each link and grants credit."""

    def accept(link: Any) -> None:
        link.attach()
        link.flow(credit)

    return accept
