"""A scripted broker for a client with failover."""

from jmsish.client.failover import FailoverPolicy
from jmsish.engine.connection import Engine
from jmsish.engine.selection import load_backend
from jmsish.options import parse_url
from tests.support.protocol.producer_peer import ProducerPeer


class ReconnectingPeer(ProducerPeer):
    """Each reconnect reaches a new broker. The records, such as `posted`, span all of them."""

    def __init__(self, properties=None, **options):
        super().__init__(properties=properties, **options)
        self.properties = properties
        self.core.failover = FailoverPolicy(parse_url("failover:(amqp://a)", reconnect_delay=0, **options))
        self.core.failover.has_connected = True
        self.refusals = 0

    def reconnect(self, refusals=0):
        """Cut the connection, unless it is down already. Refuse some attempts, and accept the next one."""
        self.refusals = refusals
        if not self.core.offline:
            self.core.receive_eof()
        self.run(self.core.reconnect())
        assert not self.refusals and self.core.failure is None

    def pump(self):
        request = self.core.connect_request
        if request is not None:
            self.engine = Engine(server=True, container_id="peer", properties=self.properties)
            local = Engine(server=False, container_id="client", backend=load_backend(None))
            self.core.start_engine(request.target, lambda _: local)
            request.set_result(None)
            if self.refusals:  # A load balancer without a broker accepts the socket, and then closes it.
                self.refusals -= 1
                self.core.receive_eof()
        if self.core.interruption is None:
            super().pump()

    def receivers(self):
        return [link for session in self.engine.remote_sessions.values() for link in session.remote_links.values()]

    def allow_frames(self, count):
        (session,) = self.engine.remote_sessions.values()
        session.window_paused = True
        session.incoming_end, session.incoming_left = session.next_incoming_id + count, count
        session.write_flow()
        self.pump()

    def received(self):
        self.pump()
        return [delivery.payload for delivery in self.posted]
