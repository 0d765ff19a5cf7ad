"""The standby thread must return reading to the application, or every round trip costs two thread switches."""

import threading
import time

import jmsish
from jmsish.drivers.client import threaded


def test_application_reads_again_after_an_idle_period(monkeypatch):
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer(jmsish.Queue("orders"))
        driver = connection._driver
        while driver._reader != driver._standby.ident:
            time.sleep(0.001)
        # The application's last read now lies beyond the delay, and a new one cannot expire during the test.
        driver._last_read -= 120
        monkeypatch.setattr(threaded, "STANDBY_DELAY", 60)
        readers, receive = [], driver.core.receive

        def record_reader(data):
            readers.append(threading.current_thread())
            receive(data)

        monkeypatch.setattr(driver.core, "receive", record_reader)
        for _ in range(50):
            producer.send("order")
        assert set(readers[-10:]) == {threading.current_thread()}
