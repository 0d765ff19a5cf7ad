"""Apache Qpid Broker-J."""

from __future__ import annotations

import json
import zipfile
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection

from tests.interop import fetch
from tests.interop.brokers.base import CAPACITY, START_TIMEOUT, Server, free_port

_RECOMMENDED = {"holdOnPublishEnabled": True, "messageGroupType": "STANDARD", "maximumDeliveryAttempts": 10}
_RECOMMENDED["alternateBinding"] = json.dumps({"destination": "DLQ"})
"""The manual's settings for a queue."""


def _create_on_demand(pattern: str, **attributes: object) -> dict[str, object]:
    return {
        "pattern": pattern,
        "nodeType": "queue",
        "createdOnPublish": "true",
        "createdOnConsume": "true",
        "attributes": {"durable": "true", **attributes},
    }


class BrokerJ(Server):
    """Broker-J with a Derby store and queues created on demand."""

    name = profile = "broker-j"
    title = f"Broker-J {fetch.BROKER_J}"
    ready_marker = "BRK-1004"

    def configure(self) -> None:
        settings = _RECOMMENDED if self.is_recommended else {}
        limit = {"overflowPolicy": "REJECT", "maximumQueueDepthMessages": CAPACITY}
        virtual_host = {
            "type": "DERBY",
            "storePath": "${qpid.work_dir}/derby",
            "nodeAutoCreationPolicies": [
                _create_on_demand("full[.].*", **limit, **settings),
                _create_on_demand("blocked[.].*", **limit | {"overflowPolicy": "PRODUCER_FLOW_CONTROL"}, **settings),
                _create_on_demand("(?!TempTopic|full[.]|blocked[.]|missing[.]).*", **settings),
            ],
        }
        if self.is_recommended:
            # The default period would make a delayed message up to 30 seconds late.
            virtual_host.update(queues=[{"name": "DLQ", "durable": True}], housekeepingCheckPeriod=100)
        forbid = {"objectType": "EXCHANGE", "operation": "PUBLISH", "attributes": {"ROUTING_KEY": "forbidden.*"}}
        rules = [
            {"identity": "ALL", "outcome": "DENY", **forbid},
            {"identity": "ALL", "outcome": "ALLOW", "objectType": "ALL", "operation": "ALL", "attributes": {}},
        ]
        port = {
            "name": "AMQP",
            "type": "AMQP",
            "bindingAddress": "127.0.0.1",
            "port": self.port,
            "protocols": ["AMQP_1_0"],
            "authenticationProvider": "anonymous",
            "virtualhostaliases": [
                {"name": name, "type": name} for name in ("nameAlias", "defaultAlias", "hostnameAlias")
            ],
        }
        node = {"name": "default", "type": "JSON", "defaultVirtualHostNode": "true"}
        config = {
            "name": "Broker",
            "modelVersion": "9.1",
            "context": {"store.filesystem.maxUsagePercent": "100"},
            "authenticationproviders": [{"name": "anonymous", "type": "Anonymous"}],
            "accesscontrolproviders": [{"name": "rules", "type": "RuleBased", "rules": rules}],
            "ports": [port],
            "virtualhostnodes": [{**node, "virtualHostInitialConfiguration": json.dumps(virtual_host)}],
        }
        (self.folder / "config.json").write_text(json.dumps(config))

    def command(self) -> list[str]:
        command = [*fetch.JAVA, f"-DQPID_WORK={self.folder}", "-cp", f"{fetch.broker_j()}/lib/*"]
        command += ["org.apache.qpid.server.Main", "--config-property", f"qpid.work_dir={self.folder}"]
        return [*command, "--store-type", "JSON", "--initial-config-path", str(self.folder / "config.json")]


class DefaultBrokerJ(BrokerJ):
    """Broker-J with the configuration that it ships with, but on loopback. Log in as guest/guest."""

    name = "broker-j-defaults"
    title = f"Broker-J {fetch.BROKER_J}, default settings"
    is_recommended = False

    @property
    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.port}"

    def configure(self) -> None:
        with zipfile.ZipFile(fetch.broker_j() / f"lib/qpid-broker-core-{fetch.BROKER_J}.jar") as jar:
            config = json.loads(jar.read("initial-config.json").decode().partition("*/")[2])
        self._http_port = free_port()
        for port, number in zip(config["ports"], (self.port, self._http_port), strict=True):
            port.update(port=number, bindingAddress="127.0.0.1")
        config["plugins"][0]["httpBasicAuthenticationEnabled"] = True  # For `declare_queue`.
        (self.folder / "config.json").write_text(json.dumps(config))

    def declare_queue(self, name: str, *, limited: bool = False, **attributes: object) -> None:
        headers = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}", "Content-Type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", self._http_port, timeout=START_TIMEOUT)) as connection:
            connection.request("PUT", f"/api/latest/queue/default/default/{name}", json.dumps(attributes), headers)
            response = connection.getresponse()
            assert response.status == 201, response.read()
