"""The broker end of a connection, for tests of producers."""

from __future__ import annotations

from typing import Any

from jmsish.client.producer import ClientProducer
from jmsish.codec.states import ACCEPTED, AmqpError
from jmsish.codec.termini import Target
from jmsish.destination import Destination
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer


class ProducerPeer(Peer):
    """A broker with configurable responses to producer attaches and sends."""

    def __init__(self, *, offers: tuple[str, ...] = ("ANONYMOUS-RELAY",), credit: int = 100, **options: Any) -> None:
        self.send_outcome: Any = ACCEPTED
        """The outcome for each send. None sends no response."""
        self.credit = credit
        self.link_offers: tuple[str, ...] = ()
        self.refuses: AmqpError | None | bool = False
        self.posted: list[Any] = []
        super().__init__(offers=offers, **options)

    def _attached(self, link: Any) -> None:
        if link.is_sender or not isinstance(link.remote_target, Target):
            super()._attached(link)
        elif self.refuses is not False:
            link.refuse(self.refuses)
        else:
            link.attach(offered_capabilities=self.link_offers)
            link.flow(self.credit)

    def receiver(self) -> Any:
        """Return the broker's end of the producer's link."""
        return next(link for session in self.engine.remote_sessions.values() for link in session.remote_links.values())

    def _delivered(self, link: Any, delivery: Any) -> None:
        if link in self.coordinators:
            super()._delivered(link, delivery)
            return
        self.posted.append(delivery)
        if self.send_outcome is not None and not delivery.remote_settled:
            link.session.disposition(delivery, self.send_outcome, True)

    def auto_session(self) -> Any:
        return self.session(AcknowledgeMode.AUTO)

    def producer_for(self, session: Any, destination: Destination | None) -> ClientProducer:
        producer = ClientProducer(session, destination)
        self.run(producer.attach())
        return producer

    def attaches(self) -> list[Any]:
        return [frame for frame in self.frames if frame.name == "attach"]


def set_session_window(peer: ProducerPeer, is_open: bool) -> None:
    for remote in peer.engine.remote_sessions.values():
        remote.window_paused = not is_open
        remote.incoming_end, remote.incoming_left = remote.next_incoming_id, 0
        remote.write_flow()
    peer.pump()
