"""A listener on a RabbitMQ stream, which a scripted broker imitates. `tests/interop` has the real one."""

import pytest

import jmsish
from jmsish.codec import encode, encode_described
from jmsish.engine import events
from jmsish.testing import cut
from jmsish.types import Long, Symbol
from tests.support.app import wait_for
from tests.support.outbox.scripted_broker import ScriptedBroker

pytestmark = pytest.mark.safety


class Stream(ScriptedBroker):
    """Delivers its bodies from the offset that a consumer requests, and otherwise from the first."""

    def __init__(self):
        self.subscriptions = 0
        self._bodies = []
        self._offsets = {}  # by link
        super().__init__()

    def publish(self, bodies):
        with self._lock:
            self._bodies += bodies
            self._flush()

    def _react(self, engine, kind, subject=None, *details):
        if kind == events.ATTACHED and subject.is_sender:
            start = (subject.remote_source.filter or {}).get("rabbitmq:stream-offset-spec")
            self._offsets[subject] = start.value if start else 0
            self.subscriptions += 1
            subject.attach(offered_capabilities=("AMQP_FILTEX_PROP_V1_0",))
        else:
            super()._react(engine, kind, subject, *details)

    def _flush(self):
        for link, start in self._offsets.items():
            for offset in range(start, min(start + link.credit * link.attached, len(self._bodies))):
                annotations = encode_described(0x72, encode({Symbol("x-stream-offset"): Long(offset)}))
                link.send(annotations + encode_described(0x77, encode(self._bodies[offset])))
                self._offsets[link] = offset + 1
            if link.attached and link.drain:
                link.drained()
        super()._flush()


def test_listener_resumes_where_it_was_after_a_lost_connection():
    calls = []
    with Stream() as stream:
        worker = jmsish.Worker(stream.url, profile="rabbitmq")
        worker.listener("in")(lambda message: calls.append(message.body))
        with worker:
            stream.publish("ab")
            wait_for(lambda: worker.health.processed == 2)
            cut(worker)
            wait_for(lambda: stream.subscriptions == 2)
            stream.publish("cd")
            wait_for(lambda: "d" in calls)
    assert calls == [*"abcd"]
