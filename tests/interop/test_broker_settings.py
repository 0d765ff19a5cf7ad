"""Brokers with their default settings: what does not work, and the setting that `jmsish doctor` names for it."""

import json
import os
import re
import subprocess
import time

import pytest

import jmsish
from jmsish import conformance
from jmsish.cli.main import main
from jmsish.testing import cut
from tests.interop import fetch
from tests.interop.brokers import Artemis
from tests.interop.brokers.dispatch import Dispatch
from tests.interop.support import PEERS, TIMEOUT, drain, drain_queue, fill, not_with, on_brokers, wait_until
from tests.support.docs.pages import read


@pytest.fixture
def doctor(capsys):
    """A function that returns doctor's findings by name, without those that are ok or skipped."""

    def run(url, *arguments):
        main(["doctor", url, "--json", *arguments])
        findings = json.loads(capsys.readouterr().out)["findings"]
        return {finding["what"]: finding for finding in findings if finding["result"] in ("failed", "missing")}

    return run


@on_brokers("classic-defaults")
@not_with("recommended")
def test_doctor_names_the_settings_of_classic(server, doctor):
    findings = doctor(server.url)
    assert set(findings) == {"delay", "OpenWire"}
    assert 'schedulerSupport="true"' in findings["delay"]["advice"]
    assert "transport.transformer=jms" in findings["OpenWire"]["advice"]


@on_brokers("classic")
@not_with("defaults")
def test_doctor_accepts_the_recommended_settings(server, doctor):
    assert doctor(server.url) == {}


@on_brokers("classic", "classic-defaults")
def test_what_an_openwire_consumer_receives(server, queue):
    fill(server.url, queue, ["Grüße"])
    command = [*fetch.JAVA, "-cp", fetch.classic(PEERS / "OpenWirePeer.java"), "OpenWirePeer"]
    output = subprocess.check_output([*command, f"tcp://127.0.0.1:{server.openwire_port}", queue.name], timeout=TIMEOUT)
    assert output.decode() == ("text: Grüße" if server.is_recommended else "bytes")


@pytest.mark.extended
@on_brokers("classic-defaults")
def test_transactions_work_on_default_classic(server):
    card = conformance.check(server.url, only=["transaction-*"], timeout=TIMEOUT, quiet=0.05)
    assert card.passed and [result for result in card.results if result.result == conformance.FAIL] == []


@pytest.mark.extended
@on_brokers("classic", "classic-defaults")
def test_selector_on_classic_passes_a_backlog_only_with_a_larger_page(server, connection, queue):
    session = connection.create_session(transacted=True)
    producer = session.create_producer(queue)
    for number in range(301):
        producer.send(str(number), properties={"n": number})
    session.commit()
    consumer = session.create_consumer(queue, "n = 300")
    if server.is_recommended:
        assert consumer.receive(TIMEOUT).body == "300"
    else:
        assert consumer.receive(timeout=2) is None


class RecommendedDispatch(Dispatch):
    is_recommended = True


@pytest.mark.extended
@pytest.mark.skipif(not os.environ.get("QDROUTERD"), reason="QDROUTERD does not name the router's command")
@on_brokers("artemis")
def test_recommended_dispatch_delivers_large_messages_in_order_after_a_rollback(server, tmp_path):
    """The stall and the reordering without these settings are races, so only their absence is asserted."""
    bodies = [str(number).ljust(30_000) for number in range(20)]
    with RecommendedDispatch(tmp_path, server) as router:
        router.wait_for_route()
        for _ in range(10):
            queue = server.create_queue()
            fill(server.url, queue, bodies)
            with jmsish.connect(router.url, profile="artemis") as connection:
                session = connection.create_session(transacted=True)
                consumer = session.create_consumer(queue)
                assert consumer.receive(TIMEOUT).body == bodies[0]
                session.rollback()
                assert drain(consumer, len(bodies)) == bodies
                session.commit()


@pytest.mark.extended
@on_brokers("broker-j-defaults")
def test_doctor_names_the_settings_of_broker_j(server, doctor):
    assert "nodeAutoCreationPolicies" in doctor(server.url)["send"]["advice"]
    assert "holdOnPublishEnabled" in doctor(server.url, "--queue", server.create_queue().name)["delay"]["advice"]
    server.declare_queue("holding", holdOnPublishEnabled=True)
    assert set(doctor(server.url, "--queue", "holding", "--timeout", "60")) == set()


@pytest.mark.extended
@on_brokers("broker-j-defaults")
@pytest.mark.parametrize("settings", [{}, {"messageGroupType": "STANDARD"}], ids=["default", "recommended"])
def test_worker_on_broker_j_keeps_a_group_in_order_and_its_transactions(server, connection, settings):
    server.declare_queue(grouped := f"grouped{len(settings)}", **settings)
    worker, handled, steps = jmsish.Worker(server.url), [], [str(number) for number in range(300)]

    @worker.listener(grouped, concurrency=4)
    def handle(body: str):
        time.sleep(0.002)  # with a consumer each, the other units would take the next messages meanwhile
        handled.append(body)

    with worker:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(grouped)
        for step in steps:
            producer.send(step, properties={"JMSXGroupID": "A"})
        session.commit()
        wait_until(lambda: len(handled) >= len(steps), "the group")
        assert worker.health.transactional
    assert handled == steps


class ArtemisWithFullDisk(Artemis):
    def configure(self):
        super().configure()
        config = self.folder / "instance/etc/broker.xml"
        config.write_text(config.read_text().replace("<max-disk-usage>100<", "<max-disk-usage>0<"))


@pytest.mark.extended
def test_doctor_names_the_disk_limit_of_artemis(tmp_path, doctor):
    with ArtemisWithFullDisk(tmp_path) as server:
        server.wait_for_log("AMQ222210")
        findings = doctor(server.url)
    assert set(findings) == {"send"}
    assert "max-disk-usage" in findings["send"]["advice"]


class ArtemisWithSafeguard(Artemis):
    """Artemis with the manual's two fragments for sends without a route, each where the page puts it."""

    def configure(self):
        super().configure()
        section = read("docs/brokers/artemis.md").partition("\n## Settings to make")[2].partition("\n## ")[0]
        (safeguard,) = re.findall(r"`(<send-to-dla-on-no-route>.*?)`", section)
        (exception,) = re.findall(r"```xml\n(.*?)```", section, re.DOTALL)
        config = self.folder / "instance/etc/broker.xml"
        config.write_text(
            config.read_text()
            .replace('<address-setting match="#">', f'<address-setting match="#">{safeguard}')
            .replace("<address-settings>", f"<address-settings>{exception}")
        )


@pytest.mark.extended
def test_safeguard_of_artemis_keeps_unrouted_sends_but_no_notifications(tmp_path):
    with ArtemisWithSafeguard(tmp_path) as server:
        # Artemis sends notifications of these connections and of the consumer.
        queue = server.create_queue()
        fill(server.url, queue, ["routed"])
        assert drain_queue(server.url, queue, 1) == ["routed"]
        fill(server.url, jmsish.Topic("unheard"), ["unrouted"])
        assert drain_queue(server.url, jmsish.Queue("DLQ"), 1) == ["unrouted"]


@pytest.mark.parametrize(
    ("server", "names"), [("artemis", ["DLQ", "ExpiryQueue"]), ("classic", ["ActiveMQ.DLQ"])], indirect=["server"]
)
def test_check_removes_only_its_own_dead_letters(server, names):
    for queue in map(jmsish.Queue, names):
        drain_queue(server.url, queue)
        fill(server.url, queue, ["someone else's"])
    assert conformance.check(server.url, only=["outcome-rejected", "expiry-001"], timeout=TIMEOUT).passed == 2
    options = {"queue_prefix": "staging.", "client_id": "me"}
    assert not conformance.check(
        server.url, only=["outcome-rejected", "topic-shared*"], timeout=TIMEOUT, **options
    ).failed
    for queue in map(jmsish.Queue, names):
        assert drain_queue(server.url, queue, 1) == ["someone else's"]


@pytest.mark.parametrize(
    ("server", "name"),
    [("artemis", "ExpiryQueue"), ("classic", "ActiveMQ.DLQ"), ("classic-defaults", "ActiveMQ.DLQ")],
    indirect=["server"],
)
class TestExpiredDeadLetter:
    @pytest.fixture(autouse=True)
    def consumer(self, server, name, connection, queue):
        """Let a message expire, wait until a browser finds its dead letter, and return a consumer of its queue."""
        dead_letters, session = jmsish.Queue(name), connection.create_session()
        drain_queue(server.url, dead_letters)
        session.create_producer(queue).send(message := jmsish.TextMessage("late"), time_to_live=1)
        wait_until(lambda: time.time() * 1000 > message.jms_expiration + 1, "the expiry time")
        consumer = session.create_consumer(queue)  # this makes the broker look at the message
        wait_until(lambda: [each.body for each in session.create_browser(dead_letters)] == ["late"], "the dead letter")
        return consumer

    def test_can_be_moved(self, server, name, queue, consumer):
        assert main(["move", server.url, name, queue.name]) == 0
        moved = consumer.receive(TIMEOUT)
        assert (moved.body, moved.jms_expiration) == ("late", 0)

    def test_reaches_a_worker_after_a_reader_lost_its_connection(self, server, name):
        with jmsish.connect(server.url) as reader:
            consumer = reader.create_session(transacted=True).create_consumer(jmsish.Queue(name))
            assert consumer.receive(TIMEOUT).body == "late"
            cut(reader)
        worker, bodies = jmsish.Worker(server.url), []
        worker.listener(name)(lambda message: bodies.append(message.body))
        with worker:
            wait_until(lambda: worker.health.processed, "the handler")
        assert bodies == ["late"]


@on_brokers("classic")
@pytest.mark.parametrize(
    ("length", "arguments", "shown", "warning"),
    [
        (500, [], 400, "maxBrowsePageSize"),
        (500, ["-n", "450"], 400, "maxBrowsePageSize"),
        (500, ["-n", "400"], 400, None),
        (399, [], 399, None),
        (300, ["--selector", "n >= 200"], 100, None),
        (500, ["--selector", "n >= 490"], 10, "maxBrowsePageSize"),
    ],
)
@not_with("defaults")
def test_browse_says_when_classic_may_have_stopped(
    server, queue, connection, capsys, caplog, length, arguments, shown, warning
):
    session = connection.create_session(transacted=True)
    producer = session.create_producer(queue)
    for number in range(length):
        producer.send(str(number), properties={"n": number})
    session.commit()
    assert main(["browse", server.url, queue.name, *arguments]) == 0
    output, errors = capsys.readouterr()
    assert len(output.splitlines()) == shown
    assert errors == ""
    assert [warning in text for text in caplog.messages] == [True] * bool(warning)


@on_brokers("classic")
@pytest.mark.parametrize(("length", "shown", "is_reported"), [(450, 450, False), (550, 500, True)])
def test_browser_reports_a_raised_limit_of_classic(server, connection, caplog, length, shown, is_reported):
    queue = server.create_queue("browsed")  # Its maxBrowsePageSize is 500.
    session = connection.create_session(transacted=True)
    producer = session.create_producer(queue)
    for _ in range(length):
        producer.send("order")
    session.commit()
    assert len(list(session.create_browser(queue))) == shown
    assert ("maxBrowsePageSize" in caplog.text) == is_reported


@on_brokers("classic-defaults", "classic")
@pytest.mark.parametrize("mode", jmsish.DeliveryMode)
def test_browser_on_classic_finds_each_match_of_a_long_queue_once_and_in_order(server, queue, connection, mode, caplog):
    session = connection.create_session(transacted=True)
    producer = session.create_producer(queue)
    for number in range(1001):  # A round number would be taken for a raised limit.
        producer.send(str(number), properties={"n": number}, delivery_mode=mode)
    session.commit()
    found = [each.body for each in session.create_browser(queue, "n = 3 OR n = 390 OR n >= 990")]
    assert found == ["3", "390", *map(str, range(990, 1001))]
    # Only a queue with a policyEntry has the limit.
    assert ("maxBrowsePageSize" in caplog.text) == server.is_recommended


@on_brokers("classic-defaults", "classic")
@pytest.mark.parametrize("selector", ["JMSMessageID = 'ID:order-7'", "JMSMessageID LIKE 'ID:order-%'"])
def test_browser_on_classic_finds_an_id_in_the_spelling_of_the_broker(queue, connection, selector):
    session = connection.create_session()
    producer = session.create_producer(queue)
    producer.send("order", message_id="order-7")
    producer.send("other")
    assert [each.body for each in session.create_browser(queue, selector)] == ["order"]


@on_brokers("classic-defaults", "classic")
@pytest.mark.parametrize("size", [2000, 3_000_000])
def test_browser_on_classic_fails_only_at_an_oversized_message_that_matches(server, queue, connection, size):
    producer = connection.create_session().create_producer(queue)
    for body in ("first", "second"):
        producer.send(body, properties={"large": False})
        producer.send(bytes(size), properties={"large": True})
    with jmsish.connect(server.url, max_message_size=1000) as limited:
        session = limited.create_session()
        assert [each.body for each in session.create_browser(queue, "large = FALSE")] == ["first", "second"]
        with pytest.raises(jmsish.JMSError, match="max_message_size"):
            list(session.create_browser(queue, "large = TRUE"))


@on_brokers("classic-defaults", "classic")
def test_browser_on_classic_shows_a_message_once_although_another_session_rolls_it_back(queue, connection):
    session = connection.create_session()
    session.create_producer(queue).send("order", properties={"n": 1})
    browser = iter(session.create_browser(queue, "n = 1"))
    assert next(browser).body == "order"
    with connection.create_session(transacted=True) as other:
        other.create_consumer(queue).receive(TIMEOUT)
        other.rollback()
    assert list(browser) == []
