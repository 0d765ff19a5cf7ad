"""A worker on an Artemis that creates nothing on demand, with only the queues and permissions that the manual lists."""

import re

import pytest

import jmsish
from tests.interop import fetch
from tests.interop.brokers import Artemis
from tests.interop.support import TIMEOUT, drain_queue, fill, wait_until

pytestmark = [pytest.mark.extended, pytest.mark.xdist_group("artemis-permissions")]

# The worker's permissions on each address. The administrator has all of them everywhere.
QUEUES = {
    "orders": "consume",
    "orders.dead": "send",
    "invoices": "send",
    "retried": "consume send",
    "retried.dead": "send",
    "mail.retry": "consume send",
    "mail.dead": "send",
    "audit.dead": "send",
    "prices.dead": "send",
    "quotes": "consume",
    "unprepared": "consume",
    "forbidden": "",
}
TOPICS = {
    "news": "consume",
    "events": "consume createDurableQueue",
    "prices": "consume createNonDurableQueue",
}
# Artemis 2.40 ignores the namespace of temporary queues when it checks permissions.
TEMPORARY_MATCH = "#" if fetch.ARTEMIS.startswith("2.40.") else "temp.#"
TEMPORARY = {TEMPORARY_MATCH: "send"}
REQUESTER = {"quotes": "send", TEMPORARY_MATCH: "consume createAddress createNonDurableQueue"}
MONITOR = {"activemq.management": "send manage", TEMPORARY_MATCH: "send consume createNonDurableQueue"}
"""With `auto-create-addresses`, the default, this also needs `createAddress`; see `test_artemis_setups`."""
ALL_PERMISSIONS = "send consume browse manage createAddress createDurableQueue createNonDurableQueue".split()
MONITORS = {
    "monitor": MONITOR,
    **{
        f"no-{missing}-{number}": {**MONITOR, address: granted.replace(missing, "")}
        for number, (address, granted) in enumerate(MONITOR.items())
        for missing in granted.split()
    },
}
"""The user with the permissions for queue operations, and one for each that can be missing."""


def security_setting(address, granted):
    grants = {"amq": ALL_PERMISSIONS, "worker": granted.split(), "requester": REQUESTER.get(address, "").split()}
    grants |= {user: own.get(address, "").split() for user, own in MONITORS.items()}
    permissions = ""
    for name in ALL_PERMISSIONS:
        roles = ",".join(role for role in grants if name in grants[role])
        permissions += f'<permission type="{name}" roles="{roles}"/>'
    return f'<security-setting match="{address}">{permissions}</security-setting>'


class LockedArtemis(Artemis):
    def configure(self):
        super().configure()
        etc = self.folder / "instance/etc"
        for name in ("users", "roles"):
            with (etc / f"artemis-{name}.properties").open("a") as file:
                file.write("\nworker = worker\nrequester = requester\n")
                file.writelines(f"{user} = {user}\n" for user in MONITORS)
        granted = {"#": "", "activemq.management": "", **QUEUES, **TOPICS, **TEMPORARY}
        security = "".join(security_setting(*each) for each in granted.items())
        addresses = [f'<address name="{name}"><anycast><queue name="{name}"/></anycast></address>' for name in QUEUES]
        for name in TOPICS:
            subscription = '<queue name="mail:global"/>' if name == "news" else ""
            addresses.append(f'<address name="{name}"><multicast>{subscription}</multicast></address>')
        config = (etc / "broker.xml").read_text()
        config = re.sub("(?s)(?<=<security-settings>).*(?=</security-settings>)", security, config)
        config = re.sub(r"(<auto-create-(queues|addresses)>)true", r"\1false", config)
        config = config.replace("<addresses>", "<addresses>" + "".join(addresses))
        config = config.replace("<acceptors>", "<temporary-queue-namespace>temp</temporary-queue-namespace><acceptors>")
        (etc / "broker.xml").write_text(config)


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with LockedArtemis(tmp_path_factory.mktemp("locked")) as server:
        yield server.url


@pytest.fixture
def worker(url):
    return jmsish.Worker(url, username="worker", password="worker")


def bill(body: str, context):
    if body == "bad":
        raise ValueError(body)
    context.send("invoices", body)


@pytest.mark.parametrize(
    ("source", "dead", "options"),
    [
        ("orders", "orders.dead", {}),
        ("retried", "retried.dead", {"retry": "requeue"}),
        ("topic://news", "mail.dead", {"subscription": "mail", "durable": True, "shared": True, "retry": "requeue"}),
        ("topic://events", "audit.dead", {"subscription": "audit", "durable": True, "shared": True}),
        ("topic://prices", "prices.dead", {}),
    ],
)
def test_listener_sends_retries_and_dead_letters(url, worker, source, dead, options):
    worker.listener(source, max_attempts=2, backoff=0.01, **options)(bill)
    with worker:
        fill(url, source, ["bad", "good"])
        assert (drain_queue(url, "invoices", 1), drain_queue(url, dead, 1)) == (["good"], ["bad"])
        assert worker.health.transactional


def test_request_and_reply(url, worker):
    @worker.listener("quotes", dead_letter="orders.dead")
    def quote(body: str):
        return body.upper()

    with worker, jmsish.JMSTemplate(url, username="requester", password="requester") as jms:
        assert jms.request("quotes", "lamp", timeout=TIMEOUT).body == "LAMP"


def test_queue_operations(url):
    with jmsish.JMSTemplate(url, username="monitor", password="monitor", timeout=TIMEOUT) as jms:
        jms.declare_queue("new")
        fill(url, "new", ["order"])
        assert (jms.queue_info("new").available, jms.purge_queue("new")) == (1, 1)
        jms.delete_queue("new")
        assert jms.queue_info("new") is None


@pytest.mark.parametrize("user", list(MONITORS)[1:])
def test_each_permission_for_queue_operations_is_needed_and_named(url, user):
    with jmsish.JMSTemplate(url, username=user, password=user, timeout=TIMEOUT) as jms:
        for _ in range(2):
            with pytest.raises(jmsish.JMSSecurityError, match=f"'{user.split('-')[1]}'"):
                jms.queue_info("orders")
            jms.ping()


def test_forbidden_source_fails_the_start(worker):
    worker.listener("forbidden")(bill)
    with pytest.raises(jmsish.JMSSecurityError):
        worker.start()


def test_missing_source_makes_the_worker_unhealthy(worker):
    worker.listener("absent")(bill)
    with worker:
        wait_until(lambda: "does not exist" in str(worker.health.problem), "the problem")


@pytest.mark.parametrize("dead_letter", ["absent", "forbidden"])
def test_unusable_dead_letter_queue_keeps_the_message(url, worker, dead_letter):
    worker.listener("unprepared", max_attempts=1, dead_letter=dead_letter)(bill)
    with worker:
        fill(url, "unprepared", ["bad"])
        wait_until(lambda: worker.health.paused, "the pause")
    assert drain_queue(url, "unprepared", 1) == ["bad"]
