"""Every way of sending gives the same message, whether it takes a fast path or a slow one."""

import bz2
import gzip
import io
import lzma
import mmap
import os
import socket
import tarfile
import tempfile
import threading
import zipfile
from contextlib import ExitStack, closing, contextmanager, suppress
from enum import Enum, IntEnum
from http.client import HTTPResponse
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.codec.message.sections import offset_after
from jmsish.contrib.rows import create_row, send_row
from jmsish.message import fields
from tests.support.app import TIMEOUT, blocking_api
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, expect


class Text(str):
    def __str__(self):
        return "<text>"


class Number(int):
    def __repr__(self):
        return "<number>"


def as_subclass(value):
    return Text(value) if isinstance(value, str) else Number(value)


def as_mixed_enum(value):
    return Enum("Name", {"MEMBER": value}, type=type(value)).MEMBER


def as_int_enum(value):
    return IntEnum("Level", {"MEMBER": value}).MEMBER if isinstance(value, int) else value


def as_itself(value):
    return value


def labelled(text, content_type, content_encoding=None):
    message = jmsish.TextMessage(text)
    message.content_type = content_type
    message.content_encoding = content_encoding
    return message


def typed_map(wrap):
    message = jmsish.MapMessage()
    message.set_string(wrap("name"), wrap("café"))
    message.set_char("grade", wrap("A"))
    message.set_int("count", wrap(3))
    message.set_string_property(wrap("kind"), wrap("order"))
    message.set_long_property("size", wrap(3))
    return message


def typed_stream(wrap):
    message = jmsish.StreamMessage()
    message.write_string(wrap("café"))
    message.write_short(wrap(3))
    return message


SENDS = {
    "text": lambda wrap: {"body": wrap("café")},
    "long text": lambda wrap: {"body": wrap("café" * 100)},
    "bytes": lambda wrap: {"body": b"\xe9"},
    "no body": lambda wrap: {"body": None},
    "dict": lambda wrap: {"body": {wrap("name"): wrap("café"), "count": wrap(3)}},
    "list": lambda wrap: {"body": [wrap("café"), wrap(3)]},
    "object": lambda wrap: {"body": jmsish.ObjectMessage({wrap("items"): [wrap("café"), wrap(3)]})},
    "json": lambda wrap: {"json": {wrap("name"): wrap("café"), wrap(3): wrap(3)}},
    "typed map": lambda wrap: {"body": typed_map(wrap)},
    "typed stream": lambda wrap: {"body": typed_stream(wrap)},
    "properties": lambda wrap: {"body": "x", "properties": {wrap("kind"): wrap("order"), "size": wrap(3)}},
    "group": lambda wrap: {"body": "x", "properties": {"JMSXGroupID": wrap("eu"), "JMSXGroupSeq": wrap(3)}},
    "numbered group": lambda wrap: {"body": "x", "properties": {"JMSXGroupID": wrap(3)}},
    "headers": lambda wrap: {"body": "x", "type": wrap("t"), "correlation_id": wrap("c"), "reply_to": wrap("r")},
    "priority": lambda wrap: {"body": "x", "priority": wrap(7)},
    "string ID": lambda wrap: {"body": "x", "message_id": wrap("order-17")},
    "numeric ID": lambda wrap: {"body": "x", "message_id": wrap(17)},
    "content type": lambda wrap: {"body": wrap("<é/>"), "content_type": wrap("text/xml")},
    "Latin-1": lambda wrap: {"body": wrap("café"), "content_type": wrap("text/plain; charset=ISO-8859-1")},
    "UTF-16": lambda wrap: {"body": wrap("café"), "content_type": wrap("text/plain; charset=UTF-16")},
    "encoding": lambda wrap: {"body": labelled(wrap("café"), wrap("text/plain"), wrap("ISO-8859-1"))},
}
"""The arguments of each send. `wrap` turns a string or an integer into an equal value of another class."""


class Senders:
    """Each way of sending to one broker, as a method."""

    def __init__(self, url, stack):
        self._session = stack.enter_context(jmsish.connect(url)).create_session()
        self._consumer = self._session.create_consumer("out")
        self._anonymous = self._session.create_producer()
        self._context = stack.enter_context(jmsish.create_context(url))
        self.template = stack.enter_context(jmsish.JMSTemplate(url)).send
        self.asyncio_template = stack.enter_context(stack.enter_context(blocking_api("aio")).JMSTemplate(url)).send
        self._for_handler = []
        worker = jmsish.Worker(url)
        worker.listener("start")(self._handle)
        stack.enter_context(worker)

    def producer(self, destination, body=..., **options):
        with self._session.create_producer(destination) as producer:
            producer.send(body, **options)

    def anonymous_producer(self, destination, body=..., **options):
        self._anonymous.send(body, destination=destination, **options)

    def context(self, destination, body=..., priority=None, properties=None, delivery_mode=None, **options):
        producer = self._context.create_producer()
        if priority is not None:
            producer.priority = priority
        if delivery_mode is not None:  # For this producer, it takes a callback to leave the fast path.
            producer.set_delivery_mode(delivery_mode).set_async(lambda message, error: None)
        for name, value in (properties or {}).items():
            producer.set_property(name, value)
        producer.send(destination, body, **options)

    def handler(self, destination, **arguments):
        self._for_handler.append((destination, arguments))
        self.template("start", "now")

    def _handle(self, message, context):
        destination, arguments = self._for_handler.pop()
        context.send(destination, **arguments)

    def outbox(self, destination, body=..., json=..., **options):
        row = SimpleNamespace(**create_row(destination, body, json, options))
        with self._session.create_producer(row.destination) as producer:
            send_row(producer, row)

    def receive(self):
        message = self._consumer.receive(TIMEOUT)
        assert message is not None
        return message


WAYS = ["producer", "anonymous_producer", "context", "template", "asyncio_template", "handler", "outbox"]


@pytest.fixture(scope="module", params=["bundled", "rabbitmq"])
def profile(request):
    return request.param


@pytest.fixture(scope="module")
def senders(profile):
    with ExitStack() as stack:
        broker = stack.enter_context(jmsish.EmbeddedBroker(**({} if profile == "bundled" else {"profile": profile})))
        for queue in ("out", "start", "start.dead"):
            broker.declare_queue(queue)
        yield Senders(broker.url, stack)


def describe(message, has_own_id):
    """Return what a receiver in any language can see, except for what differs with each send."""
    source = message._source
    properties = source.properties()
    properties[fields.CREATION_TIME] = None
    if not has_own_id:
        properties[fields.MESSAGE_ID] = None
    return {
        "class": type(message),
        "header": (message.jms_delivery_mode, message.jms_priority),
        "annotations": message.annotations,
        "properties": repr(properties),
        "application properties": bytes(source.encoded_application_properties()),
        "body": bytes(source.encoded_body()),
    }


@pytest.mark.parametrize("case", SENDS)
@pytest.mark.parametrize(
    "wrap",
    [
        as_itself,
        as_mixed_enum,
        *(pytest.param(each, marks=pytest.mark.extended) for each in (as_subclass, as_int_enum)),
    ],
)
def test_every_way_gives_the_same_message(senders, profile, case, wrap):
    plain = SENDS[case](as_itself)
    senders.producer("out", **plain)
    reference = describe(senders.receive(), "message_id" in plain)
    for way in WAYS:
        for options in ({}, {"delivery_mode": jmsish.DeliveryMode.PERSISTENT}):
            getattr(senders, way)(wrap("out"), **SENDS[case](wrap), **options)
            expected = reference
            if (profile, case, way, options) == ("bundled", "json", "handler", {}):
                # Non-JMS consumers rely on getting this one as a string value.
                expected = {**reference, "body": reference["body"].replace(b"\x00Su\xa0", b"\x00Sw\xa1")}
            assert describe(senders.receive(), "message_id" in plain) == expected, (way, options)


def test_outbox_stores_the_value_of_a_topics_name():
    assert create_row(jmsish.Topic(as_subclass("prices")), "x", ..., {})["destination"] == "topic://prices"


@pytest.mark.parametrize(
    ("text", "content_type", "content_encoding", "on_rabbitmq"),
    [
        ("café", "text/plain; charset=ISO-8859-1", None, b"caf\xe9"),
        ("café", "text/plain", "ISO-8859-1", b"caf\xe9"),
        ("é", 'text/plain; charset="UTF-16BE"', None, b"\x00\xe9"),
        ("<a/>", "text/xml; charset=us-ascii", None, b"<a/>"),
        ("ISA", "application/edi-x12; charset=us-ascii", None, b"ISA"),
        ("é", "text/plain; charset=utf-8", "ISO-8859-1", b"\xc3\xa9"),
        ("é", None, "ISO-8859-1", b"\xc3\xa9"),
        ("é", "application/edi-x12", "ISO-8859-1", b"\xc3\xa9"),
        ("é", "application/edi-x12; charset=ISO-8859-1", None, "é"),
        ("€", "text/plain; charset=ISO-8859-1", None, "€"),
        ("€", "text/plain", "ISO-8859-1", "€"),
        ("¥", "text/plain; charset=shift_jis", None, "¥"),
        ("é", "text/plain; charset=unheard-of", None, "é"),
        ("e", "text/plain; charset=ISO-8859-1", "gzip", "e"),
    ],
)
def test_text_survives_its_character_set(senders, profile, text, content_type, content_encoding, on_rabbitmq):
    senders.producer("out", labelled(text, content_type, content_encoding))
    message = senders.receive()
    assert message.body == text
    if profile == "rabbitmq":
        assert message._source.body()[1] == on_rabbitmq
    senders.producer("out", message)
    assert senders.receive().body == text


def test_text_that_is_not_utf8_does_not_declare_its_class(senders, profile):
    """Qpid JMS honours the character set of a data section only then."""
    senders.producer("out", "café", content_type="text/plain; charset=ISO-8859-1")
    assert (fields.MESSAGE_TYPE in senders.receive().annotations) == (profile == "bundled")


@pytest.mark.parametrize(
    ("encoding", "charset"), [("ISO-8859-1", "iso-8859-1"), ("latin-1", "iso-8859-1"), ("utf_16_le", "utf-16le")]
)
def test_data_names_its_character_set_in_the_content_type(senders, profile, encoding, charset):
    """Qpid JMS ignores the content encoding, and lacks some of Python's names."""
    senders.producer("out", labelled("café", "text/plain", encoding))
    expected = f"text/plain; charset={charset}" if profile == "rabbitmq" else "text/plain"
    assert senders.receive().content_type == expected


# Streams

BODY = bytes(range(256)) * 600


@contextmanager
def file_of(data):
    with tempfile.TemporaryFile() as file:
        file.write(data)
        file.seek(0)
        yield file


@contextmanager
def writing(file, data):
    def write():
        with suppress(OSError), file:
            file.write(data)

    thread = threading.Thread(target=write)
    thread.start()
    yield
    thread.join()


@contextmanager
def pipe_of(data, buffering=-1):
    reader, writer = os.pipe()
    with writing(open(writer, "wb"), data), open(reader, "rb", buffering) as file:
        yield file


@contextmanager
def response_of(data):
    client, server = socket.socketpair()
    head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(data)
    with server, writing(server.makefile("wb"), head + data), client, HTTPResponse(client) as response:
        response.begin()
        yield response


def pack_tar(data):
    with io.BytesIO() as file:
        with tarfile.open(fileobj=file, mode="w:gz") as archive:
            member = tarfile.TarInfo("body")
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
        return file.getvalue()


@contextmanager
def open_tar(file):
    with tarfile.open(fileobj=file, mode="r:gz" if file.seekable() else "r|gz") as archive:
        yield archive.extractfile(archive.next())


def pack_zip(data):
    with io.BytesIO() as file:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("body", data)
        return file.getvalue()


@contextmanager
def open_gzip_after_header(file):
    with gzip.open(file) as stream:
        stream.readline()
        yield stream


FORMATS = {
    "plain": (bytes, closing),
    "gzip": (gzip.compress, gzip.open),
    "buffered gzip": (gzip.compress, lambda file: io.BufferedReader(gzip.open(file))),
    "gzip twice": (lambda data: gzip.compress(gzip.compress(data)), lambda file: gzip.open(gzip.open(file))),
    "partly read gzip": (lambda data: gzip.compress(b"header\n" + data), open_gzip_after_header),
    "bz2": (bz2.compress, bz2.open),
    "lzma": (lambda data: lzma.compress(data, preset=0), lzma.open),
    "tar": (pack_tar, open_tar),
}
FILE_FORMATS = {
    "zip": (pack_zip, lambda file: zipfile.ZipFile(file).open("body")),
    "mapped gzip": (gzip.compress, lambda file: gzip.open(mmap.mmap(file.fileno(), 0))),
}
SOURCES = {"file": file_of, "pipe": pipe_of, "raw pipe": lambda data: pipe_of(data, 0), "response": response_of}
needs_pipes = pytest.mark.skipif(os.name == "nt", reason="on Windows, a pipe claims to be seekable")


@pytest.mark.parametrize("source", [pytest.param(name, marks=[needs_pipes] * ("pipe" in name)) for name in SOURCES])
async def test_every_kind_of_stream_arrives_whole(api: Api, source):
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    consumer = await env.consumer()
    for name, (pack, unpack) in (FORMATS | FILE_FORMATS if source == "file" else FORMATS).items():
        with SOURCES[source](pack(BODY)) as file, unpack(file) as stream:
            await producer.send(stream=stream)
        message = await consumer.receive(TIMEOUT)
        assert message.body == BODY, name
        if source == "file":  # Qpid JMS needs a single data section.
            received = message._source
            assert offset_after(received.payload, fields.DATA, received.body_offset()) == len(received.payload), name


@pytest.mark.parametrize(
    ("source", "data", "unpack", "error"),
    [
        (response_of, gzip.compress(bz2.compress(b"x" * 200_000)), lambda file: bz2.open(gzip.open(file)), "rewound"),
        (file_of, gzip.compress(BODY)[:-8] + bytes(8), gzip.open, "CRC"),
        (file_of, b"{}", gzip.open, "Not a gzipped"),
    ],
    ids=["hidden pipe", "corrupt", "not compressed"],
)
async def test_stream_that_measuring_has_used_up_is_not_sent(api: Api, source, data, unpack, error):
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with source(data) as file, unpack(file) as stream, pytest.raises(OSError, match=error):
        await producer.send(stream=stream)
    await expect(await env.consumer(), "none")
