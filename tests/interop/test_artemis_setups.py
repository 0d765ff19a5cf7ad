"""Queue operations on Artemis as teams set it up: the manual's permissions, an acceptor's prefix, and a full broker."""

import re
import uuid
from contextlib import suppress

import pytest

import jmsish
from tests.interop import fetch
from tests.interop.brokers import Artemis
from tests.interop.brokers.base import free_port
from tests.interop.support import TIMEOUT, drain_queue, wait_until
from tests.support.docs.pages import code_blocks, read

pytestmark = [pytest.mark.extended, pytest.mark.xdist_group("artemis-setups")]

CORE, SECURITY, PAGING = (
    next(block for block in code_blocks("docs/brokers/artemis.md", "xml") if text in block)
    for text in ("<management-message-rbac>", "mops.broker.listQueues", "<address-full-policy>")
)
_CELL = re.search(r"\| Every queue operation \|(.*?)\|", read("docs/reference/queue-operations.md"))[1]
GRANTS = [
    (match, permission)
    for match, text in zip(("activemq.management.#", "#"), _CELL.split("`activemq.management`"), strict=True)
    for permission in re.findall(r"`(\w+)`", text)
]
"""The permissions in the reference. Without a namespace, only `#` matches a temporary queue."""


class EditedArtemis(Artemis):
    users = ()

    def configure(self):
        super().configure()
        etc = self.folder / "instance/etc"
        for name in ("users", "roles"):
            with (etc / f"artemis-{name}.properties").open("a") as file:
                file.writelines(f"\n{user} = {user}\n" for user in self.users)
        (etc / "broker.xml").write_text(self.edit((etc / "broker.xml").read_text()))


class DefaultArtemis(EditedArtemis):
    """The default settings, with a user who has all of `GRANTS`, and one for each that can be missing."""

    users = ("monitor", *(f"lacks{number}" for number in range(len(GRANTS))))

    def edit(self, config):
        if '<security-setting match="activemq.management.#">' not in config:  # On Artemis 2.40, `#` covers it.
            general = re.search('(?s)<security-setting match="#">.*?</security-setting>', config)[0]
            config = config.replace(general, general + general.replace('"#"', '"activemq.management.#"'))
        for number, (match, permission) in enumerate(GRANTS):
            roles = ",".join(user for user in self.users if user != f"lacks{number}")
            pattern = f'(?s)(<security-setting match="{re.escape(match)}">.*?"{permission}" roles="amq)'
            config, count = re.subn(pattern, rf"\1,{roles}", config, count=1)
            assert count, f"{match} has no permission {permission}"
        return config


class TailoredArtemis(EditedArtemis):
    """The manual's three snippets, a memory limit with the policy FAIL, and a second acceptor that has prefixes."""

    users = ("counter",)

    def edit(self, config):
        port = free_port()
        self.prefixed_url = f"amqp://127.0.0.1:{port}"
        acceptor = f'<acceptor name="old">tcp://127.0.0.1:{port}?anycastPrefix=old.,jms.queue.</acceptor>'
        config = re.sub(r'(?s)(<address-setting match="#">.*?)>PAGE<', r"\1>FAIL<", config, count=1)
        return (
            config.replace("<acceptors>", f"{CORE}<global-max-size>2Mb</global-max-size><acceptors>{acceptor}")
            .replace("<security-settings>", f"<security-settings>{SECURITY}")
            .replace("<address-settings>", f"<address-settings>{PAGING}")
        )


def open_template(url, user="admin", **options):
    return jmsish.JMSTemplate(url, username=user, password=user, timeout=TIMEOUT, **options)


@pytest.fixture
def name():
    return f"q{uuid.uuid4().hex[:10]}"


class TestDefaultSettings:
    @pytest.fixture(scope="class")
    @classmethod
    def url(cls, tmp_path_factory):
        with DefaultArtemis(tmp_path_factory.mktemp("default")) as server:
            yield server.url

    def test_listed_permissions_suffice(self, url, name):
        with open_template(url, "monitor") as jms:
            jms.declare_queue(name, exclusive_consumer=True)
            assert (jms.queue_info(name).available, jms.purge_queue(name)) == (0, 0)
            jms.delete_queue(name)
            assert jms.queue_info(name) is None

    @pytest.mark.parametrize("number", range(len(GRANTS)), ids=[" ".join(grant) for grant in GRANTS])
    def test_each_listed_permission_is_needed_and_named(self, url, number):
        with open_template(url, f"lacks{number}") as jms:
            with pytest.raises(jmsish.JMSSecurityError, match=f"needs the permission [^(]*'{GRANTS[number][1]}'"):
                jms.queue_info("orders")


class TestTailored:
    @pytest.fixture(scope="class")
    @classmethod
    def tailored(cls, tmp_path_factory):
        if fetch.ARTEMIS.startswith("2.40."):
            pytest.skip("Artemis 2.40 ignores the namespace of temporary queues when it checks permissions")
        with TailoredArtemis(tmp_path_factory.mktemp("tailored")) as server:
            yield server

    @pytest.fixture
    def admin(self, tailored):
        with open_template(tailored.url) as jms:
            yield jms

    def test_counter_can_only_count(self, tailored, admin, name):
        admin.send(name, "order")
        with open_template(tailored.url, "counter") as jms:
            assert (jms.queue_info(name).available, jms.queue_info(f"{name}.new")) == (1, None)
            for operation, queue in ((jms.purge_queue, name), (jms.delete_queue, name), (jms.declare_queue, "new")):
                with pytest.raises(jmsish.JMSSecurityError):
                    operation(queue)
            with pytest.raises(jmsish.JMSSecurityError):
                jms.send(name, "order")
            properties = {"_AMQ_ResourceName": "broker", "_AMQ_OperationName": "listUser"}
            response = jms.request("activemq.management", '["admin"]', properties=properties)
            assert not response.properties["_AMQ_OperationSucceeded"] and "VIEW" in response.body
        assert admin.purge_queue(name) == 1
        admin.delete_queue(name)

    def test_settings_and_counts_concern_the_queue_that_a_prefixed_send_reaches(self, tailored, admin, name):
        admin.declare_queue(f"jms.queue.{name}")  # An unused queue with the longer name must not hide the real one.
        with open_template(tailored.prefixed_url, queue_prefix="jms.queue.") as jms:
            jms.declare_queue(name, exclusive_consumer=True)
            assert admin.queue_info(name) is not None
            admin.declare_queue(name, exclusive_consumer=True)  # This raises unless the queue is exclusive.
            for body in "abc":
                jms.send(name, body)
            wait_until(lambda: admin.queue_info(name).available == 3, "the messages")
            assert jms.queue_info(name).available == 3

    def test_other_operations_keep_the_prefix_and_warn(self, tailored, admin, name, caplog):
        with open_template(tailored.prefixed_url, queue_prefix="jms.queue.") as jms:
            jms.send(name, "order")
            jms.declare_queue(name)
            assert (admin.queue_info(f"jms.queue.{name}").available, jms.purge_queue(name)) == (0, 0)
            jms.delete_queue(name)
            assert admin.queue_info(f"jms.queue.{name}") is None
            # A clean-up that runs again must not reach the real queue either.
            jms.delete_queue(name)
            with pytest.raises(jmsish.InvalidDestinationError):
                jms.purge_queue(name)
        assert drain_queue(tailored.prefixed_url, name, 1, queue_prefix="jms.queue.") == ["order"]
        warned = [line.split()[0] for line in caplog.messages if f"sends reach {name!r}" in line]
        assert warned == ["declaring", "purging", "deleting", "deleting", "purging"]

    def test_prefix_stays_on_another_acceptor(self, tailored, admin, name):
        admin.send(name, "order")
        with open_template(tailored.url, queue_prefix="jms.queue.") as jms:
            assert jms.queue_info(name) is None
            jms.delete_queue(name)
        assert admin.queue_info(name).available == 1

    def test_queue_that_has_only_the_long_name_is_found(self, tailored, admin, name):
        admin.send(f"jms.queue.{name}", "order")
        with open_template(tailored.prefixed_url, queue_prefix="jms.queue.") as jms:
            assert jms.queue_info(name).available == 1

    def test_full_broker_is_counted_and_purged(self, tailored, admin, name):
        sent = 0
        with suppress(jmsish.SendRejectedError):
            while sent < 1000:
                admin.send(name, bytes(20_000))
                sent += 1
        assert 0 < sent < 1000
        with open_template(tailored.url) as jms:
            assert (jms.queue_info(name).available, jms.purge_queue(name)) == (sent, sent)
