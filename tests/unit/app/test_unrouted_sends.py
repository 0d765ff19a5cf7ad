"""The rate and the counts of the warning for sends that match no binding."""

import pytest

from jmsish import Queue, Topic
from jmsish.app.unrouted_sends import REPORT_SECONDS, UnroutedSends

INVOICES = Queue("/exchanges/billing/invoices")


@pytest.fixture
def now(monkeypatch):
    now = [0.0]
    monkeypatch.setattr("jmsish.app.unrouted_sends.monotonic", lambda: now[0])
    return now


def test_first_drop_is_logged_at_once_and_the_others_after_the_interval(now, caplog):
    unrouted = UnroutedSends("bill")
    for _ in range(20):
        unrouted.record(INVOICES)
    unrouted.report()
    assert len(caplog.messages) == 1
    now[0] += REPORT_SECONDS
    unrouted.report()
    unrouted.report(is_final=True)
    first, second = caplog.messages
    assert first.startswith("bill dropped 1 message(s)")
    assert "(19 for /exchanges/billing/invoices), and 20 since its start" in second


def test_many_routing_keys_make_one_short_warning(now, caplog):
    unrouted = UnroutedSends("bill")
    for number in range(1000):
        unrouted.record(Queue(f"/exchanges/events/{number}"))
    unrouted.report(is_final=True)
    assert len(caplog.messages) == 2
    assert "1 for /exchanges/events/5, 994 for other destinations), and 1000" in caplog.messages[1]


def test_topic_is_not_counted(caplog):
    unrouted = UnroutedSends("bill")
    unrouted.record(Topic(INVOICES.name))
    unrouted.report(is_final=True)
    assert caplog.messages == []
