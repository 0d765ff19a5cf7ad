"""Qpid JMS authenticates when it connects but sends ``open`` only on first use."""

from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient
from tests.support.broker.world import World


def exchange(client, connection):
    for _ in range(4):
        if data := client.take_output():
            connection.receive(data)
        if data := connection.take_output():
            client.receive(data)


def authenticate_and_wait(world):
    client = Engine(server=False, container_id="lazy", sasl=SaslClient())
    connection = world.broker.accept(trusted=False, peer="127.0.0.1:5")
    connection.tick(0.0)
    exchange(client, connection)
    connection.tick(10.0)
    connection.tick(86_400.0)
    return client, connection


def test_authenticated_connection_can_open_much_later():
    world = World()
    client, connection = authenticate_and_wait(world)
    client.open()
    exchange(client, connection)
    assert client.remote is not None and not connection.ended
    (counters,) = world.broker.denials.vhosts.values()
    assert (counters.connections_approved, counters.connections_current) == (1, 1)


def test_waiting_connections_count_toward_connection_limits(caplog):
    world = World({"vhosts": {"*.shop": {"allow_unknown_user": True, "max_connections_per_user": 1}}})
    first, second = (authenticate_and_wait(world)[1] for _ in range(2))
    assert (first.ended, second.ended) == (False, True)
    assert "policy" in caplog.text
    first.receive_eof()
    assert not authenticate_and_wait(world)[1].ended


def test_handshake_timeout_is_logged(caplog):
    connection = World().broker.accept(trusted=False, peer="127.0.0.1:5")
    connection.tick(0.0)
    connection.tick(10.0)
    assert connection.ended
    assert "127.0.0.1:5" in caplog.text and "opening_timeout" in caplog.text
