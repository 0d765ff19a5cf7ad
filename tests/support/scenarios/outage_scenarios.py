"""A service that loses its connection either works as before, or is told that it cannot. These run on any broker.

A subclass provides the fixtures `site` and `app`.
"""

import queue
import threading

import jmsish
from jmsish.app.sync.worker.receiver import Receiver
from tests.support.app import TIMEOUT, wait_for
from tests.support.relay import UP

HOUR = 3600
DISCHARGE = b"\x00\x53\x32"  # The descriptor of a commit or rollback (AMQP 1.0 Part 4, 4.5.3).


def create_forwarder(site, connection, before_send):
    """Forward with a listener, in a transaction unless the broker has none."""
    session = connection.create_session(transacted="transactions" not in connection.metadata.missing)

    def forward(message):
        with session.create_producer(site.target) as producer:
            before_send()
            producer.send(message.body)
            if session.transacted:
                session.commit()

    session.create_consumer(site.source).listener = forward


def create_sharing_worker(site, app, **options):
    """Return a worker whose units share one consumer, if the broker allows that."""
    worker = app.Worker(f"failover:({site.relay_url})", **options)

    @site.listen(worker, concurrency=4, batch_size="shared")
    def handle(body: str):
        pass

    return worker


def check_loss_is_reported(site, last_bytes):
    """Cut the connection when a listener's call writes these bytes."""
    errors = queue.Queue()

    def cut_at_the_call(source, sink, direction):
        while data := source.recv(65536):
            if direction == UP and last_bytes in data:
                site.relay.cut()
            sink.sendall(data)

    site.relay.relay = cut_at_the_call
    site.send("the order")
    with jmsish.connect(site.relay_url, force_sync_send=True) as connection:
        connection.exception_listener = errors.put
        create_forwarder(site, connection, lambda: None)
        assert isinstance(errors.get(timeout=TIMEOUT), jmsish.ConnectionLostError)


class OutageScenarios:
    def test_exception_listener_learns_of_a_loss_during_a_listeners_send(self, site):
        check_loss_is_reported(site, b"the order")

    def test_exception_listener_can_close_the_connection_of_a_busy_listener(self, site):
        """The close waits for the listener, so neither its commit nor its producer's close may wait for the close."""
        is_told, is_closed = threading.Event(), threading.Event()
        connection = jmsish.connect(site.relay_url, request_timeout=HOUR, close_timeout=HOUR)

        def close(error):
            is_told.set()
            connection.close()
            is_closed.set()

        def lose_connection():
            site.relay.cut()
            assert is_told.wait(TIMEOUT)

        site.send("1")
        connection.exception_listener = close
        create_forwarder(site, connection, lose_connection)
        assert is_closed.wait(TIMEOUT)

    def test_loss_just_after_subscribing_leaves_no_listener_deaf(self, site, monkeypatch):
        """Only threads can be interrupted at this point."""
        worker = create_sharing_worker(site, jmsish, reconnect_delay=0.2)
        create = Receiver.create

        def lose_connection_and_create(session, *arguments):
            monkeypatch.setattr(Receiver, "create", staticmethod(create))
            site.relay.cut()
            wait_for(lambda: session._core.connection.offline)
            return create(session, *arguments)

        with worker:
            monkeypatch.setattr(Receiver, "create", staticmethod(lose_connection_and_create))
            site.relay.cut()
            wait_for(lambda: Receiver.create is create)
            site.send("1")
            wait_for(lambda: worker.health.processed == 1)

    def test_outage_behind_a_proxy_keeps_the_shared_commit(self, site, app):
        worker = create_sharing_worker(site, app, reconnect_delay=0.05, use_reconnect_back_off=False)
        reach = site.relay.reach
        attempts = []

        def drop_the_first_connections(near):
            """Accept and close, as a proxy without a back end does, for longer than a unit waits to subscribe again."""
            attempts.append(near)
            return reach(near) if len(attempts) > 8 else None

        with worker:
            units = worker._supervisor.units
            receivers = [unit._receiver for unit in units]
            site.relay.reach = drop_the_first_connections
            site.cut_and_wait(worker)
            wait_for(lambda: all(unit._receiver not in receivers for unit in units))
            assert [type(unit._receiver) for unit in units] == list(map(type, receivers))


class TransactedOutageScenarios(OutageScenarios):
    def test_exception_listener_learns_of_a_loss_during_a_listeners_commit(self, site):
        check_loss_is_reported(site, DISCHARGE)
