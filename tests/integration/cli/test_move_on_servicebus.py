"""`jmsish move` against a scripted peer that has the limits of Azure Service Bus."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from jmsish.codec.states import ACCEPTED, AmqpError, Rejected
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslServer
from tests.support.protocol.peer import Peer, message


class ServiceBusPeer(Peer):
    """Serves one client on a socket. It has the queues "orders" and "orders.dead", and limits a transaction."""

    def __init__(self):
        super().__init__()
        self.engine = Engine(server=True, container_id="peer", sasl=SaslServer(["ANONYMOUS"], lambda *login: True))
        self.answer_attach, self.answer = self._attach_queue, self._discharge
        self.addresses = {}
        """The addresses that each session has attached to, in order."""
        self.moved, self._posted = [], []

    def serve(self, listener):
        with listener.accept()[0] as client:
            while not self.engine.closed and (data := client.recv(65536)):
                self.engine.receive(data)
                self._react()
                client.sendall(self.engine.take_output())

    def _attach_queue(self, link):
        address = getattr(link.remote_source if link.is_sender else link.remote_target, "address", None)
        if address not in (None, "orders", "orders.dead"):
            link.refuse(AmqpError("amqp:not-found", f"The messaging entity '{address}' could not be found."))
            return
        link.attach()
        if address is not None:
            self.addresses.setdefault(link.session, []).append(address)

    def _delivered(self, link, delivery):
        if link not in self.coordinators:
            self._posted.append(delivery.payload)
        super()._delivered(link, delivery)

    def _discharge(self, fail):
        posted, self._posted = self._posted, []
        if 2 * len(posted) > 100:  # Each was also received in the transaction.
            return Rejected(AmqpError("amqp:resource-limit-exceeded", "more than 100 messages in a transaction"))
        self.moved += [] if fail else posted
        return ACCEPTED


@pytest.fixture
def peer():
    peer = ServiceBusPeer()
    peer.messages = [message(number) for number in range(10, 61)]
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(30)
        peer.url = f"amqp://127.0.0.1:{listener.getsockname()[1]}?jms.profile=servicebus"
        serving = pool.submit(peer.serve, listener)
        yield peer
        serving.result()


def test_the_transacted_session_uses_the_source_first_and_keeps_to_100_messages(peer, run):
    assert run("move", peer.url, "orders.dead", "orders") == "51 to queue://orders\n"
    assert [payload[-3:] for payload in peer.moved] == [b"m%d" % number for number in range(10, 61)]
    assert peer.addresses[peer.coordinators[0].session] == ["orders.dead", "orders"]


def test_a_missing_target_is_found_before_any_message_is_fetched(peer, run_failing):
    status, error = run_failing("move", peer.url, "orders.dead", "missing")
    assert status == 1 and "'missing' could not be found" in error
    assert len(peer.messages) == 51
