"""The keyword `content_type`, on every way of sending."""

from functools import partial
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.codec.message import encode_message
from jmsish.contrib.rows import create_row, create_rows, decode_row, send_row
from jmsish.message.fields import CONTENT_TYPE, DATA
from jmsish.types import Symbol
from tests.support.app import TIMEOUT, blocking_api, run_until, take
from tests.support.jms.foreign import ForeignClient

XML = "application/xml"
PROTOBUF = "application/x-protobuf"
CLOUD_EVENT = "application/cloudevents+json"


@pytest.fixture
def url(broker):
    return broker.url


def by_producer(url, *body, **options):
    with jmsish.connect(url) as connection:
        connection.create_session().create_producer("out").send(*body, **options)


def by_jms_producer(url, *body, **options):
    with jmsish.ConnectionFactory(url).create_context() as context:
        context.create_producer().send("out", *body, **options)


def by_asyncio_template(url, *body, **options):
    with blocking_api("aio") as api, api.JMSTemplate(url) as jms:
        jms.send("out", *body, **options)


def by_transaction(url, *body, **options):
    with jmsish.JMSTemplate(url) as jms, jms.transaction() as transaction:
        transaction.send("out", *body, **options)


def by_handler(url, *body, **options):
    worker = jmsish.Worker(url)

    @worker.listener("start")
    def publish(message, context):
        context.send("out", *body, **options)

    with jmsish.JMSTemplate(url) as jms:
        jms.send("start", "now")
    run_until(worker, processed=1)


def by_outbox(url, body=..., json=..., **options):
    row = SimpleNamespace(**create_row("out", body, json, options))
    with jmsish.connect(url) as connection:
        send_row(connection.create_session().create_producer("out"), row)


@pytest.mark.parametrize(
    "send", [by_producer, by_jms_producer, by_asyncio_template, by_transaction, by_handler, by_outbox]
)
class TestEverySender:
    @pytest.mark.parametrize(("body", "content_type"), [("<ü/>", XML), (b"\x08\xff", PROTOBUF), ("ü", "a/b")])
    def test_body_arrives_with_its_type(self, url, send, body, content_type):
        send(url, body, content_type=content_type)
        (message,) = take(url, "out")
        assert message.content_type == content_type
        assert message.body == body

    def test_type_overrides_that_of_json(self, url, send):
        send(url, json={"id": "ü"}, content_type=CLOUD_EVENT)
        (message,) = take(url, "out")
        assert message.content_type == CLOUD_EVENT
        assert message.json() == {"id": "ü"}

    def test_received_message_is_copied(self, url, send):
        by_producer(url, b"\x08\xff", properties={"tenant": "acme"})
        (original,) = take(url, "out")
        send(url, original, content_type=PROTOBUF)
        (copy,) = take(url, "out")
        assert copy.content_type == PROTOBUF
        assert copy.body == b"\x08\xff"
        assert copy.properties["tenant"] == "acme"
        assert original.content_type == "application/octet-stream"
        with pytest.raises(jmsish.MessageNotWriteableError):
            original.content_type = PROTOBUF

    @pytest.mark.parametrize("content_type", [XML, f"{XML}; charset=latin-1", f"{XML}; charset=utf-16"])
    def test_received_text_stays_readable_in_any_character_set(self, broker, url, send, content_type):
        properties = [None] * CONTENT_TYPE + [Symbol("text/plain; charset=latin-1")]
        with ForeignClient(SimpleNamespace(listener=broker.listen())) as client:
            client.put("in", encode_message(properties=properties, body=(DATA, "<ü/>".encode("latin-1"))))
        send(url, take(url, "in")[0], content_type=content_type)
        assert take(url, "out")[0].body == "<ü/>"


def test_stream_has_the_type(url):
    by_producer(url, stream=[b"\x08", b"\xff"], content_type=PROTOBUF)
    assert take(url, "out")[0].content_type == PROTOBUF


def test_request_has_the_type(url):
    worker = jmsish.Worker(url)

    @worker.listener("out")
    def tell_type(message: jmsish.Message):
        return message.content_type

    with worker, jmsish.JMSTemplate(url) as jms:
        assert jms.request("out", "<a/>", content_type=XML, timeout=TIMEOUT).body == XML


def test_every_row_of_send_many_has_the_type():
    rows = create_rows("out", ..., [1, 2], {"content_type": CLOUD_EVENT})
    assert [decode_row(row).content_type for row in rows] == [CLOUD_EVENT] * 2


def test_type_applies_to_one_send(url):
    with jmsish.JMSTemplate(url) as jms:
        for content_type in (None, CLOUD_EVENT, None):
            jms.send("out", json=1, content_type=content_type)
    assert [each.content_type for each in take(url, "out", 3)] == ["application/json", CLOUD_EVENT, "application/json"]


@pytest.mark.parametrize(("content_type", "error"), [("", ValueError), ("tëxt/xml", ValueError), (b"a/b", TypeError)])
def test_invalid_type_raises_in_the_call(url, content_type, error):
    for send in (partial(by_producer, url), partial(by_outbox, url), partial(jmsish.ListenerContext().send, "out")):
        with pytest.raises(error, match="content_type"):
            send("<a/>", content_type=content_type)
