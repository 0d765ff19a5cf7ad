"""Proton consumes from exchanges of the bundled broker using the legacy binding filters."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish import EmbeddedBroker
from tests.interop import fetch

TIMEOUT = 30.0
LEGACY = "apache.org:legacy-amqp-{}-binding:{}"


@pytest.fixture
def connection(broker: EmbeddedBroker) -> Any:
    fetch.proton()
    from proton.utils import BlockingConnection

    connection = BlockingConnection(broker.listen().url, timeout=TIMEOUT, allowed_mechs="ANONYMOUS")
    yield connection
    connection.close()


@pytest.mark.parametrize(("address", "descriptor", "value", "expected"), [
    ("amq.topic", "topic", "a.#", ["m1", "m2"]), ("amq.direct", "direct", "a.b", ["m1"]),
    ("amq.direct", "topic", "a.b", ["m1"]), ("amq.match", "headers", {"x-match": "all", "n": 2}, ["m2"]),
    ("amq.topic/a.b", None, None, ["m1"]), ("amq.fanout", None, None, ["m1", "m2", "m3"]),
    ("amq.topic", None, "*.c", ["m2"]), ("queue", "topic", "#.b", ["m1", "m3"]), ("queue", None, "a.c", ["m2"]),
])  # fmt: skip
def test_binding_filter(connection: Any, address: str, descriptor: str | None, value: Any, expected: list[str]) -> None:
    from proton import Described, Message, symbol
    from proton.reactor import Filter

    requested: Any = value
    if descriptor is not None:
        value_type = "map" if descriptor == "headers" else "string"
        requested = Described(symbol(LEGACY.format(descriptor, value_type)), value)
    options = None if value is None else Filter({symbol("filter"): requested})
    receiver = connection.create_receiver(address, credit=10, options=options)
    if value is not None:
        remote_filter = receiver.link.remote_source.filter
        remote_filter.rewind()
        assert remote_filter.next() is not None
        granted = remote_filter.get_dict()[symbol("filter")]
        if (address, descriptor) == ("amq.direct", "topic"):
            requested = Described(symbol(LEGACY.format("direct", "string")), value)
        assert granted == requested
    exchange = address.partition("/")[0]
    sender = connection.create_sender(exchange)
    for number, key in enumerate(("a.b", "a.c", "b"), 1):
        message = Message(f"m{number}", subject=key, properties={"n": number})
        try:
            sender.send(message, timeout=TIMEOUT)
        except Exception as error:  # A direct exchange refuses unroutable messages.
            assert exchange == "amq.direct", error
    bodies = []
    for _ in expected:
        bodies.append(receiver.receive(timeout=TIMEOUT).body)
        receiver.accept()
    receiver.link.drain(10)
    connection.wait(lambda: not (receiver.link.draining() or receiver.link.queued), timeout=TIMEOUT, msg="draining")
    assert bodies == expected and not receiver.fetcher.has_message


def test_nested_header_filter_is_refused(connection: Any) -> None:
    from proton import Described, symbol
    from proton.reactor import Filter
    from proton.utils import LinkDetached

    requested = Described(symbol(LEGACY.format("headers", "map")), {"x-match": "all", "nested": {"a": 1}})
    with pytest.raises(LinkDetached, match="amqp:invalid-field"):
        connection.create_receiver("amq.match", credit=1, options=Filter({symbol("filter"): requested}))
