"""A router passes on that a sender has settled its message. No broker can then deliver it again."""

import threading

import pytest

import jmsish
from jmsish.testing import RouterNetwork, cut
from tests.support.app import TIMEOUT, blocking_api, take_bodies, wait_for
from tests.support.presettled import send_presettled


@pytest.fixture
def url(broker):
    with RouterNetwork("INT.A", routes={"work.": ("INT.A", broker.url)}) as network:
        yield network["INT.A"].url


@pytest.fixture
def send(url):
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer("readings")
        yield lambda *bodies: [send_presettled(producer, body) for body in bodies]


def count_discards(caplog):
    return sum(record.args[0] for record in caplog.records if "sent at most once" in record.msg)


@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("profile", [None, "solace"], ids=["transacted", "acknowledged"])
def test_worker_retries_dead_letters_and_forwards_them(broker, url, send, api, profile, caplog):
    with blocking_api(api) as app:
        worker = app.Worker(url, profile=profile)

        @worker.listener("readings", backoff=0, max_attempts=2, dead_letter="work.dead")
        def forward(body: str, context):
            context.send("work.out", body)
            assert body == "good" or (body, context.attempt) == ("flaky", 2)

        with worker:
            send("flaky", "poison", "good")
            wait_for(lambda: worker.health.processed == 2)
            assert worker.health.transactional == (profile is None)
    assert take_bodies(broker.url, "work.out", 2) == ["flaky", "good"]
    assert take_bodies(broker.url, "work.dead") == ["poison"]
    assert count_discards(caplog) == 0


@pytest.mark.parametrize("end", ["stop", "loss"])
def test_those_that_a_worker_cannot_finish_are_counted(url, send, end, caplog):
    worker, is_called = jmsish.Worker(url), threading.Event()

    @worker.listener("readings", prefetch=10, backoff=3600)
    def fail(body: str):
        is_called.set()
        raise KeyError(body)

    with worker:
        send("1", "2", "3")
        assert is_called.wait(TIMEOUT)
        wait_for(lambda: len(worker._supervisor.units[0]._receiver.consumer._core.buffer) == 2)
        if end == "loss":
            cut(worker)
    assert count_discards(caplog) == 3


def test_requeue_keeps_the_unread_ones(url, send):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer("readings")
        send("1", "2")
        wait_for(lambda: len(consumer._core.buffer) == 2)
        assert consumer.receive(TIMEOUT).body == "1"
        session.commit()
        session.create_consumer("readings")  # a sibling makes the first consumer give back what it has not read
        assert consumer.receive(TIMEOUT).body == "2"
