"""`jmsish move` and `jmsish send --file` against real brokers."""

import pytest

from jmsish.cli.main import main
from tests.interop.brokers import CAPACITY
from tests.interop.loss.pipeline import Pipeline
from tests.interop.support import REAL_BROKERS, TIMEOUT, drain_queue, on_brokers

real_brokers = on_brokers(*REAL_BROKERS)


@real_brokers
def test_move_to_other_broker_and_back(server, broker):
    pipeline = Pipeline(server)
    inputs = pipeline.feed(3 * CAPACITY)
    assert main(["move", server.url, pipeline.source.name, "q", "--to-url", broker.url]) == 0
    assert main(["move", broker.url, "q", pipeline.source.name, "--to-url", server.url]) == 0
    assert broker.queue("q").dequeued == len(inputs)
    assert main(["move", server.url, pipeline.source.name, pipeline.target.name, "--batch", "4"]) == 0
    audit = pipeline.audit()
    assert (audit.processed, audit.queued) == (inputs, [])


@real_brokers
@pytest.mark.parametrize("target", ["full", "forbidden", "missing"])
def test_move_to_url_keeps_refused_messages(server, target):
    pipeline = Pipeline(server, target=target)
    pipeline.feed(3 * CAPACITY)
    assert main(["move", server.url, pipeline.source.name, pipeline.target.name, "--to-url", server.url]) == 1
    audit = pipeline.audit()
    assert audit.queued and not audit.duplicates


@on_brokers("artemis")
@pytest.mark.parametrize("remote", [False, True])
def test_move_back_is_not_discarded_as_a_duplicate(server, connection, queue, remote):
    properties = {"_AMQ_DUPL_ID": "order-1", "colour": "red", "JMSXGroupID": "lamps"}
    session, parked = connection.create_session(), server.create_queue()
    session.create_producer(queue).send("order", properties=properties)
    for source, target in ((queue, parked), (parked, queue)):
        assert main(["move", server.url, source.name, target.name, *(["--to-url", server.url] if remote else [])]) == 0
    message = session.create_consumer(queue).receive(timeout=TIMEOUT)
    assert (message.body, message.properties["colour"], message.properties["JMSXGroupID"]) == ("order", "red", "lamps")


@real_brokers
@pytest.mark.parametrize("size", [0, 3_000_000])
def test_file_arrives_whole(server, tmp_path, size):
    queue, data = server.create_queue(), b"abc" * (size // 3)
    (tmp_path / "file").write_bytes(data)
    assert main(["send", server.url, queue.name, "--file", str(tmp_path / "file")]) == 0
    assert [body or b"" for body in drain_queue(server.url, queue, 1)] == [data]


@on_brokers("artemis")
def test_saved_envelope_is_not_discarded_as_a_duplicate(server, connection, queue, capfd):
    connection.create_session().create_producer(queue).send("order", properties={"_AMQ_DUPL_ID": "order-1"})
    assert main(["receive", server.url, queue.name, "-n", "1", "--json"]) == 0
    saved = capfd.readouterr().out
    for envelope in (saved, saved, saved.replace('"order"', '"corrected"')):  # The second is a rerun.
        assert main(["send", server.url, queue.name, "--envelope", "-m", envelope]) == 0
    assert drain_queue(server.url, queue, 2) == ["order", "corrected"]
