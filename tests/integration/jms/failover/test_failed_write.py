"""A thread whose write has failed returns, however soon another thread reconnects."""

import math
import threading

import pytest

import jmsish
from tests.support.app import TIMEOUT, wait_for


def test_commit_ends_if_the_connection_is_restored_before_its_thread_sees_the_outage(monkeypatch):
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(f"failover:({broker.url})") as connection:
        session, driver = connection.create_session(transacted=True), connection._driver
        producer, transport, poll = session.create_producer("orders"), driver.transport, driver.poll
        send, committer = type(transport).send, threading.current_thread()

        def stop_background_reads():
            driver._last_read = math.inf
            driver.transport.interrupt()
            return not driver._reader

        def fail_write(self, *arguments):
            if self is transport:
                self.close()
            send(self, *arguments)

        def poll_and_miss_the_outage():
            is_on_new_transport = driver.transport is not transport
            poll()
            if threading.current_thread() is committer and transport.closed:
                late_polls.append(is_on_new_transport)
                assert sum(late_polls) < 100, "the thread keeps polling the new connection"
                wait_for(lambda: driver.transport is not transport and not driver.core.offline)
                wait_for(stop_background_reads)

        late_polls = []
        wait_for(stop_background_reads)
        producer.send("lost")
        with monkeypatch.context() as patch:
            patch.setattr(type(transport), "send", fail_write)
            patch.setattr(driver, "poll", poll_and_miss_the_outage)
            with pytest.raises((jmsish.TransactionRolledBackError, jmsish.TransactionInDoubtError)):
                session.commit()
        producer.send("kept")
        session.commit()
        assert session.create_consumer("orders").receive(TIMEOUT).body == "kept"
