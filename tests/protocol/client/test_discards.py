"""Every message that the client discards is counted in the log, at a bounded rate."""

import pytest

import jmsish
from jmsish.client.discards import INTERVAL_SECONDS
from jmsish.client.receive import receive
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.codec.message.sections import Header
from jmsish.errors import ConnectionLostError
from jmsish.modes import AcknowledgeMode
from jmsish.types import Timestamp
from tests.support.protocol.peer import Peer

BODY = (AMQP_VALUE, "order")
PAYLOADS = {
    "expired": encode_message(properties=[None] * 8 + [Timestamp(1)], body=BODY),
    "max_redeliveries": encode_message(header=Header(delivery_count=2), body=BODY),
    "unreadable": encode_message(annotations={"x-opt-jms-msg-type": "invalid"}, body=BODY),
}


def counts(caplog, reason):
    return [record.args[0] for record in caplog.records if reason in record.msg and "queue://q" in record.getMessage()]


def wait(peer):
    due = peer.core.tick(peer.core.now)
    assert due == peer.core.now + INTERVAL_SECONDS
    peer.core.tick(due)


def close(peer):
    peer.run(peer.core.close())


def lose(peer):
    peer.core.fail(ConnectionLostError("cut"))


@pytest.mark.parametrize("reason", PAYLOADS)
@pytest.mark.parametrize("finish", [wait, close, lose])
def test_first_discard_is_logged_at_once_and_the_rest_together(caplog, reason, finish):
    peer = Peer(max_redeliveries=1)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [PAYLOADS[reason]] * 30
    assert peer.run(receive(consumer, None, wait=False)) is None
    assert len(caplog.records) == 1
    finish(peer)
    assert counts(caplog, reason) == [1, 29]


@pytest.mark.parametrize("finish", [close, lose])
@pytest.mark.parametrize(("mode", "expected"), [(AcknowledgeMode.NONE, [3]), (AcknowledgeMode.AUTO, [])])
def test_unread_messages_count_only_if_they_cannot_return(caplog, finish, mode, expected):
    peer = Peer()
    peer.consumer(peer.session(mode))
    peer.enqueue(3)
    finish(peer)
    assert counts(caplog, "prefetched") == expected


def test_reply_without_a_request_is_counted(caplog):
    with jmsish.EmbeddedBroker() as broker:
        worker = jmsish.Worker(broker.url)

        @worker.listener("quotes")
        def answer_too_often(request: jmsish.Message, context):
            for _ in range(3):
                context.send(request.jms_reply_to, "stray", correlation_id="unknown")
            return "answer"

        with worker, jmsish.JMSTemplate(broker.url) as jms:
            assert jms.request("quotes", "question", timeout=30).body == "answer"
    assert [record.args[0] for record in caplog.records if "unknown reply" in record.msg] == [1, 2]
