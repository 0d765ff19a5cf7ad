"""One message for every type of body and property, and the clients that carry them through a broker.

A client's `send` and `receive` return what it has sent or seen of each case, in the form of `message_cases.describe`.
A case that the broker refuses, or that the receiver cannot read, is missing from the result of `receive`.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Any

import pytest

import jmsish
from jmsish import EmbeddedBroker, types
from tests.interop import fetch
from tests.interop.brokers import Server
from tests.interop.message_cases import BINARIES, ITEMS, OBJECTS, TEXTS, Case, Description, describe, describe_value
from tests.interop.support import PEERS, TIMEOUT, wait_until

Results = dict[str, Description]

LAST = "last"
AWKWARD = {"accents": "Grüße 世界", "emoji": "thanks 😀", "nul": "a\0b", "controls": "\ufeff\r\n\t\x7f\uffff"}
SCALARS = {name: value for name, value in OBJECTS.items() if not isinstance(value, (list, dict))}


def _labelled(message: jmsish.Message, content_type: str, content_encoding: str | None = None) -> jmsish.Message:
    message.content_type = content_type
    message.content_encoding = content_encoding
    return message


def _body(name: str, create: Callable[[Any], jmsish.Message], value: Any) -> Case:
    return Case(name, lambda session: create(value))


def _list_cases() -> Iterator[Case]:
    for name, text in AWKWARD.items():
        yield _body(f"text-{name}", jmsish.TextMessage, text)
        yield _body(f"json-{name}", jmsish.TextMessage.from_json, {"comment": text})
        yield _body(f"labelled-text-{name}", lambda text: _labelled(jmsish.TextMessage(text), "text/plain"), text)
        yield _body(
            f"labelled-bytes-{name}", lambda data: _labelled(jmsish.BytesMessage(data), "text/plain"), text.encode()
        )
        yield _body(f"map-{name}", jmsish.MapMessage, {"value": text})
        yield _body(f"map-key-{name}", jmsish.MapMessage, {text: 1})
        yield _body(f"stream-{name}", jmsish.StreamMessage, [text])
        yield _body(f"object-{name}", jmsish.ObjectMessage, {"nested": [text]})
        yield Case(f"property-{name}", properties={"value": text})
    charsets = {"type": ("text/plain; charset=iso-8859-1",), "encoding": ("text/plain", "iso-8859-1")}
    for name, labels in charsets.items():
        yield _body(f"charset-in-{name}", lambda labels: _labelled(jmsish.TextMessage("café"), *labels), labels)
    for name, text in TEXTS.items():
        yield _body(f"text-{name}", jmsish.TextMessage, text)
    for name, data in BINARIES.items():
        yield _body(f"bytes-{name}", jmsish.BytesMessage, data)
    for name, value in OBJECTS.items():
        yield _body(f"object-{name}", jmsish.ObjectMessage, value)
    for name, value in ITEMS.items():
        yield _body(f"map-{name}", jmsish.MapMessage, {"value": value})
        yield _body(f"stream-{name}", jmsish.StreamMessage, [value])
    yield _body("map-empty", jmsish.MapMessage, {})
    yield _body("stream-empty", jmsish.StreamMessage, [])
    for name, value in {**SCALARS, **ITEMS, "symbol": types.Symbol("name")}.items():
        yield Case(f"property-{name}", properties={"value": value})
    yield Case("no-body", lambda session: jmsish.Message())


def create_messages() -> dict[str, jmsish.Message]:
    with EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        return {case.name: case.message(session) for case in _list_cases()}


def _select(description: Description) -> Description:
    """Keep the class, the body and the property under test. Brokers add properties of their own."""
    value = description["properties"].get("value", "absent")
    return {"type": description["type"], "body": description["body"], "property": value}


class Client:
    """A client library on one broker, which sends in one delivery mode."""

    def __init__(self, server: Server, mode: jmsish.DeliveryMode) -> None:
        self._server = server
        self._mode = mode
        self._is_persistent = mode is jmsish.DeliveryMode.PERSISTENT


class Jmsish(Client):
    def send(self, queue: str, url: str | None = None) -> Results:
        sent = {}
        with jmsish.JMSTemplate(url or self._server.url, timeout=TIMEOUT, force_sync_send=True) as jms:
            for name, message in create_messages().items():
                sent[name] = _select(describe(message))
                with suppress(jmsish.SendRejectedError, jmsish.ConnectionLostError):
                    jms.send(queue, message, delivery_mode=self._mode)
        return sent

    def send_last(self, queue: str, url: str | None = None) -> None:
        with jmsish.JMSTemplate(url or self._server.url, timeout=TIMEOUT, force_sync_send=True) as jms:
            jms.send(queue, "", properties={"case": LAST}, delivery_mode=self._mode)

    def receive(self, queue: str) -> Results:
        seen = {}
        with jmsish.connect(self._server.url) as connection:
            consumer = connection.create_session().create_consumer(queue)
            consumer.include_unreadable = True
            while (name := (message := consumer.receive(TIMEOUT)).properties.get("case")) != LAST:
                seen[name] = _select(describe(message))
        return seen


class QpidJMS(Client):
    """Runs `MatrixPeer`, which copies messages from one broker to another. An embedded broker is the other one."""

    def send(self, queue: str) -> Results:
        with EmbeddedBroker() as broker:
            url = broker.listen().url
            source = Jmsish(self._server, self._mode)
            source.send("cases", url)
            source.send_last("cases", url)
            sent = self._run("sent", url, "cases", self._server.queue_prefix + queue, self._server.url)
        if self._server.profile == "rabbitmq":  # It ends the link of a sender that writes no body section.
            sent.pop("no-body", None)
        return sent

    def receive(self, queue: str) -> Results:
        with EmbeddedBroker() as broker:
            address = self._server.queue_prefix + queue
            return self._run("received", self._server.url, address, "copies", broker.listen().url)

    def _run(self, stage: str, *arguments: str) -> Results:
        command = [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "MatrixPeer.java"), "MatrixPeer", *arguments]
        lines = map(json.loads, subprocess.check_output(command, timeout=5 * TIMEOUT).splitlines())
        return {line["case"]: _select(line[stage]) for line in lines if stage in line}


def _encode_text(message: jmsish.Message) -> bytes:
    is_latin = "8859" in f"{message.content_type} {message.content_encoding}"
    return message.body.encode("latin-1" if is_latin else "utf-8")


def _describe_plain(body: Any, content_type: str | None, encoding: str | None, properties: dict) -> Description:
    """Describe a message without a class. Its reader decodes text as the content type and encoding say."""
    if isinstance(body, bytes) and content_type and content_type.startswith(("text/", "application/json")):
        with suppress(UnicodeDecodeError):
            body = body.decode("latin-1" if "8859" in f"{content_type} {encoding}" else "utf-8")
    value = describe_value(properties["value"]) if "value" in properties else "absent"
    return {"body": describe_value(body), "property": value}


class Proton(Client):
    """Sends messages as a program outside JMS does, without annotations."""

    def __init__(self, server: Server, mode: jmsish.DeliveryMode) -> None:
        super().__init__(server, mode)
        fetch.proton()
        import proton

        self._proton = proton
        self._own_types = {
            types.Byte: proton.byte, types.Short: proton.short, types.Int: proton.int32, types.Long: int,
            types.Float: proton.float32, types.Char: proton.char, types.Symbol: proton.symbol,
            types.Timestamp: proton.timestamp, types.UByte: proton.ubyte, types.UShort: proton.ushort,
            types.UInt: proton.uint, types.ULong: proton.ulong, types.Decimal128: proton.decimal128,
        }  # fmt: skip
        self._our_types = {theirs: ours for ours, theirs in self._own_types.items()}
        self._our_types[memoryview] = bytes
        self._our_types[proton.decimal32] = lambda bits: types.Decimal32(bits.to_bytes(4, "big"))
        self._our_types[proton.decimal64] = lambda bits: types.Decimal64(bits.to_bytes(8, "big"))
        self._own_types[types.Decimal32] = lambda data: proton.decimal32(int.from_bytes(data, "big"))
        self._own_types[types.Decimal64] = lambda data: proton.decimal64(int.from_bytes(data, "big"))
        self._own_types[types.Double] = float
        self._own_types[int] = lambda number: proton.int32(number) if -(2**31) <= number < 2**31 else number

    def _convert(self, value: Any, conversions: dict[type, Callable[[Any], Any]]) -> Any:
        if isinstance(value, dict):
            return {key: self._convert(item, conversions) for key, item in value.items()}
        if isinstance(value, list):
            return [self._convert(item, conversions) for item in value]
        return conversions[type(value)](value) if type(value) in conversions else value

    def _describe(self, message: Any) -> Description:
        body, properties = self._convert([message.body, message.properties or {}], self._our_types)
        return _describe_plain(body, message.content_type, message.content_encoding, properties)

    def _connect(self) -> Any:
        from proton.utils import BlockingConnection

        return closing(BlockingConnection(self._server.url, timeout=TIMEOUT))

    def send(self, queue: str) -> Results:
        from proton.utils import SendException

        from tests.interop.peers.proton_blocking import QueueNode

        sent = {}
        with self._connect() as connection:
            sender = connection.create_sender(self._server.queue_prefix + queue, options=QueueNode())
            for name, message in create_messages().items():
                if message.body is None:
                    continue  # Proton would write no body section, which AMQP requires.
                is_data = message.content_type is not None and isinstance(message.body, str)
                body = _encode_text(message) if is_data else self._convert(message.body, self._own_types)
                own = self._proton.Message(body, durable=self._is_persistent, inferred=isinstance(body, bytes))
                own.properties = self._convert(dict(message.properties), self._own_types)
                for label in ("content_type", "content_encoding"):
                    if (value := getattr(message, label)) is not None:
                        setattr(own, label, value)
                sent[name] = self._describe(own)
                with suppress(SendException):
                    sender.send(own)
        return sent

    def receive(self, queue: str) -> Results:
        from tests.interop.peers.proton_blocking import QueueNode

        seen, proton, describe_message = {}, self._proton, self._describe

        class Reader(proton.Handler):
            """Unlike Proton's own handler, this one goes on after a message that cannot be decoded."""

            def on_delivery(self, event):
                if not (delivery := event.delivery).readable or delivery.partial:
                    return
                message = proton.Message()
                with suppress(UnicodeDecodeError):
                    message.decode(event.link.recv(delivery.pending))
                    seen[message.properties["case"]] = describe_message(message)
                event.link.advance()
                delivery.update(proton.Delivery.ACCEPTED)
                delivery.settle()

        with self._connect() as connection:
            address = self._server.queue_prefix + queue
            receiver = connection.create_receiver(address, credit=1000, handler=Reader(), options=QueueNode())
            connection.wait(lambda: LAST in seen)
            receiver.close()
        return seen


class Pika(Client):
    """An AMQP 0-9-1 client, which has only bytes for a body, and fewer types for a header."""

    def _connect(self) -> Any:
        pika = pytest.importorskip("pika")
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self._server.port))

    def send(self, queue: str) -> Results:
        pika, sent = pytest.importorskip("pika"), {}
        with self._connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for name, message in create_messages().items():
                body, headers = message.body, dict(message.properties)
                has_body = type(message) in (jmsish.TextMessage, jmsish.BytesMessage) and body is not None
                if not has_body or type(headers.get("value")) not in (type(None), bool, int, str, bytes):
                    continue
                labels = message.content_type, message.content_encoding
                if isinstance(body, str):
                    body = _encode_text(message)
                    labels = labels[0] or "text/plain", labels[1]
                channel.basic_publish("", queue, body, pika.BasicProperties(*labels, headers, int(self._mode)))
                sent[name] = _describe_plain(body, *labels, headers)
        return sent

    def receive(self, queue: str) -> Results:
        pika, seen = pytest.importorskip("pika"), {}
        while LAST not in seen:
            with suppress(pika.exceptions.ConnectionClosedByBroker), self._connect() as connection:
                wait_until(partial(self._get_all, connection.channel(), queue, seen), "the last message")
        return seen

    def _get_all(self, channel: Any, queue: str, seen: Results) -> bool:
        """Read the available messages. One that RabbitMQ fails to convert is gone, as it needs no acknowledgement."""
        while (got := channel.basic_get(queue, auto_ack=True))[0] is not None:
            _, properties, body = got
            headers = {name: int(each) if _is_long(each) else each for name, each in properties.headers.items()}
            if hasattr(headers.get("value"), "timestamp"):
                headers["value"] = types.Timestamp.from_datetime(headers["value"])
            seen[headers["case"]] = _describe_plain(body, properties.content_type, properties.content_encoding, headers)
        return LAST in seen


def _is_long(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


CLIENTS = {"jmsish": Jmsish, "proton": Proton, "qpid-jms": QpidJMS, "pika": Pika}


def carry(
    server: Server, sender: str, receiver: str, mode: jmsish.DeliveryMode, restarts: bool = False
) -> dict[str, tuple[Any, Any]]:
    """Send every case from one client to another. Return what was sent and what arrived, for those that differ."""
    queue = server.create_queue().name
    sent = CLIENTS[sender](server, mode).send(queue)
    assert "text-emoji" in sent, "the sender has failed"
    Jmsish(server, mode).send_last(queue)
    if restarts:
        server.restart()
    seen = CLIENTS[receiver](server, mode).receive(queue)
    clients = {sender, receiver}
    pairs = {name: [_reduce(name, side.get(name), clients) for side in (sent, seen)] for name in sent}
    return {name: (before, after) for name, (before, after) in pairs.items() if before != after}


def _reduce(name: str, description: Description | None, clients: set[str]) -> Description | None:
    """Leave out the distinctions that one of the clients cannot make."""
    if description is None or clients <= {"jmsish", "qpid-jms"}:
        return description
    body, value = description["body"], description["property"]
    body = {"MapMessage": ["Map", body], "StreamMessage": ["List", body]}.get(description.get("type"), body)
    if name.startswith("labelled-bytes") and body[0] == "String":
        body = describe_value(body[1].encode())
    if "pika" in clients and isinstance(value, list):
        value = value[1]
    return {"body": body, "property": value}
