"""Proton manages the exchanges of the bundled broker through the management node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from jmsish import EmbeddedBroker
from tests.interop import fetch


class ManagementClient:
    """A Proton connection that sends management requests."""

    def __init__(self, url: str) -> None:
        from proton.utils import BlockingConnection

        self.connection = BlockingConnection(url, timeout=30)
        self.receiver = self.connection.create_receiver(None, dynamic=True)
        self.sender = self.connection.create_sender("$management")

    def request(self, operation: str, body: Any, type: str = "exchange", **target: str) -> tuple[int, Any]:
        from proton import Message

        address = self.receiver.link.remote_source.address
        properties = {"operation": operation, "type": type, **target}
        self.sender.send(Message(body, properties=properties, reply_to=address, id="1"))
        response = self.receiver.receive(timeout=30)
        self.receiver.accept()
        assert response.correlation_id == "1"
        return response.properties["statusCode"], response.body


@pytest.fixture
def proton(broker: EmbeddedBroker) -> Iterator[ManagementClient]:
    fetch.proton()
    broker.declare_queue("blue")
    broker.declare_queue("green")
    broker.declare_exchange("orders", "direct").bind("blue", "k")
    proton = ManagementClient(broker.listen().url)
    yield proton
    proton.connection.close()


def bound(broker: EmbeddedBroker, exchange: str = "orders") -> set[tuple[str, str]]:
    return {(binding.queue, binding.key) for binding in broker.exchange(exchange).bindings()}


def test_proton_rebinds_in_one_step(broker: EmbeddedBroker, proton: ManagementClient) -> None:
    body = {"add": [{"queue": "green", "key": "k"}, ["green", "z"]], "remove": [["blue", "k"]]}
    assert proton.request("REBIND", body, name="orders") == (
        200, {"exchange": "orders", "added": 2, "removed": 1, "bindings": 2}
    )  # fmt: skip
    assert bound(broker) == {("green", "k"), ("green", "z")}


def test_proton_freezes_and_thaws(broker: EmbeddedBroker, proton: ManagementClient) -> None:
    status, lease = proton.request("FREEZE", {"exchanges": ["orders"], "timeout": 1.5, "max_hold": 30})
    assert status == 200 and lease["exchanges"] == ["orders"] and broker.exchange("orders").is_frozen
    assert proton.request("THAW", {"lease": lease["lease"], "remove": [["blue", "k"]]})[0] == 200
    assert bound(broker) == set() and not broker.exchange("orders").is_frozen


def test_freeze_ends_when_its_connection_closes(broker: EmbeddedBroker, proton: ManagementClient) -> None:
    assert proton.request("FREEZE", {}, name="orders")[0] == 200
    proton.connection.close()
    broker.exchange("orders").bind("green", "k", timeout=20)
    assert bound(broker) == {("blue", "k"), ("green", "k")}


def test_binding_arguments_keep_their_types(broker: EmbeddedBroker, proton: ManagementClient) -> None:
    arguments = {"x-match": "any", "number": 3, "yes": True, "there": None}
    attributes = {"exchange": "amq.match", "queue": "blue", "arguments": arguments}
    assert proton.request("CREATE", attributes, type="binding")[0] == 201
    status, table = proton.request("QUERY", {"attributeNames": ["identity", "arguments"]}, type="binding")
    assert status == 200 and ["amq.match/blue", arguments] in table["results"]


def test_broker_j_style_bind_and_unbind(broker: EmbeddedBroker, proton: ManagementClient) -> None:
    body = {"destination": "green", "bindingKey": "k", "arguments": {}, "replaceExistingArguments": False}
    target = {"type": "org.apache.qpid.DirectExchange", "key": "orders", "index": "object-path"}
    assert proton.request("bind", body, **target) == (200, True)
    assert proton.request("unbind", body, **target) == (200, True)
    assert bound(broker) == {("blue", "k")}
