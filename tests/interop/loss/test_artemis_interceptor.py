"""Artemis commits a transaction after an interceptor rejects one of its sends, so the client must await outcomes."""

import subprocess
from pathlib import Path

import pytest

import jmsish
from tests.interop import fetch
from tests.interop.brokers import Artemis
from tests.interop.support import drain_queue

INTERCEPTORS = """<remoting-incoming-interceptors>
  <class-name>RejectingInterceptor</class-name>
</remoting-incoming-interceptors>"""


class InterceptingArtemis(Artemis):
    def configure(self):
        super().configure()
        etc = self.folder / "instance/etc"  # This folder is on the broker's class path.
        command = [fetch.program("javac", "the interceptor"), "-proc:none", "-cp", f"{fetch.artemis()}/lib/*"]
        subprocess.run([*command, "-d", etc, Path(__file__).with_name("RejectingInterceptor.java")], check=True)
        config = etc / "broker.xml"
        config.write_text(config.read_text().replace("<acceptors>", INTERCEPTORS + "<acceptors>"))


def commit_with_invalid_message(url, queue, **options):
    with jmsish.connect(url, **options) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        producer.send("valid")
        producer.send("invalid", properties={"invalid": True})
        session.commit()


def test_send_rejected_by_interceptor_fails_the_commit(tmp_path):
    with InterceptingArtemis(tmp_path) as server:
        queue = server.create_queue()
        with pytest.raises(jmsish.TransactionRolledBackError, match="Interceptor"):
            commit_with_invalid_message(server.url, queue)
        assert drain_queue(server.url, queue, 0) == []

        # The bundled broker's profile sends pre-settled. On Artemis, that commits half of the transaction.
        commit_with_invalid_message(server.url, queue, profile="jmsish")
        assert drain_queue(server.url, queue, 1) == ["valid"]
