"""RabbitMQ 4, standalone or clustered, and RabbitMQ 3 with its AMQP 1.0 plugin."""

from __future__ import annotations

import base64
import json
import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import trustme
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import jmsish
from tests.interop import fetch
from tests.interop.brokers.base import CAPACITY, START_TIMEOUT, Server, free_port
from tests.interop.support import ROOT

# Bind Erlang distribution to loopback, and stop idle schedulers from busy-waiting.
_ERLANG_OPTIONS = "-kernel inet_dist_use_interface {127,0,0,1} +S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none"


def read_recommended_policy() -> dict[str, object]:
    """Return the manual's policy, which sends whatever RabbitMQ gives up on to the queue `DLQ`."""
    page = (ROOT / "docs/brokers/rabbitmq.md").read_text(encoding="utf-8")
    pattern, definition = re.findall(r"'(.*?)'", page.partition("rabbitmqctl set_policy")[2])[:2]
    # The priority lets a test's own policy take precedence.
    return {"pattern": pattern, "definition": json.loads(definition), "apply-to": "queues", "priority": -1}


class _Node(Server):
    """A RabbitMQ node. Unless it joins the cluster of `seed`, it runs its own Erlang port mapper (epmd)."""

    ready_marker = "Server startup complete"
    transactions = False

    def __init__(self, folder: Path, *, seed: _Node | None = None) -> None:
        super().__init__(folder)
        self.node_name = f"rabbit{self.port}@localhost"
        self._seed = seed or self
        self._distribution_port, self._epmd_port = free_port(), free_port()
        self._epmd: subprocess.Popen[bytes] | None = None

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        if self._epmd is not None:
            self._epmd.kill()
            self._epmd.wait()

    def environment(self) -> dict[str, str]:
        return {
            "HOME": str(self._seed.folder),  # Holds the Erlang cookie, which the nodes of a cluster share.
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(self._seed._epmd_port),
            "RABBITMQ_NODENAME": self.node_name,
            "RABBITMQ_DIST_PORT": str(self._distribution_port),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": _ERLANG_OPTIONS,
            "ERL_AFLAGS": _ERLANG_OPTIONS,  # For rabbitmqctl and the helper VMs that a node starts.
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder / "log"),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "enabled_plugins"),
        }

    def _write_config(self, plugin: str, *settings: str) -> None:
        lines = [f"listeners.tcp.1 = 127.0.0.1:{self.port}", "log.console = true", "log.file = false", *settings]
        (self.folder / "rabbitmq.conf").write_text("\n".join(lines) + "\n")
        (self.folder / "enabled_plugins").write_text(f"[{plugin}].\n")

    def _start_epmd(self, program: str | Path) -> None:
        """Start epmd first, because a node that finds none starts a daemon that outlives the tests."""
        command = [program, "-address", "127.0.0.1", "-port", str(self._epmd_port)]
        self._epmd = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        while self._epmd.poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self._epmd_port)) == 0:
                    return
            time.sleep(0.02)
        raise RuntimeError(f"epmd exited with status {self._epmd.returncode}")


class RabbitMQ(_Node):
    """RabbitMQ 4 with the management API. Queues have a dead-letter exchange only if `is_recommended` is set."""

    name = profile = "rabbitmq"
    title = f"RabbitMQ {fetch.RABBITMQ}"
    queue_prefix = "/queues/"
    queue_type = "quorum"
    """The type of the queues declared from now on: `classic`, `quorum` or `stream`."""

    _plugins = "rabbitmq_management"
    _settings: tuple[str, ...] = ()

    def __enter__(self):
        with ExitStack() as stack:
            stack.push(super().__enter__())
            if self.is_recommended and self._seed is self:
                self.declare_queue("DLQ", queue_type="quorum", delivery_limit=-1)
                self.manage("PUT", "policies/%2F/dead-letters", read_recommended_policy())
            stack.pop_all()
        return self

    def kill(self) -> None:
        """Wait until every quorum queue is registered on disk; RabbitMQ cannot recover one before that."""
        deadline = time.monotonic() + 10
        while self._process is not None and not self._has_registered_queues() and time.monotonic() < deadline:
            time.sleep(0.02)
        super().kill()

    def _has_registered_queues(self) -> bool:
        for registry in self.folder.glob("data/*/quorum/*/names.dets"):
            content = registry.read_bytes()
            if any(each.is_dir() and each.name.encode() not in content for each in registry.parent.iterdir()):
                return False
        return True

    def configure(self) -> None:
        self._http_port = free_port()
        self._write_config(
            self._plugins,
            *self._settings,
            "management.tcp.ip = 127.0.0.1",
            f"management.tcp.port = {self._http_port}",
            # Sends to queues are authorised against the default exchange, so they cannot be forbidden per queue.
            "default_permissions.write = ^(?!forbidden).*",
            "default_permissions.configure = .*",
            "default_permissions.read = ^(?!forbidden).*",  # 4.2.5 swaps the default read and write permissions.
        )
        if self._seed is self:
            self._start_epmd(fetch.erlang() / "epmd")

    def command(self) -> list[str]:
        return [str(fetch.rabbitmq() / "rabbitmq-server")]

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "PATH": f"{fetch.erlang()}{os.pathsep}{os.environ['PATH']}"}

    def create_queue(self, behaviour: str = "plain") -> jmsish.Queue:
        queue = super().create_queue(behaviour)
        if behaviour != "forbidden":
            return queue
        self.manage("PUT", f"exchanges/%2F/{queue.name}", {"type": "fanout"})
        return jmsish.Queue(f"/exchanges/{queue.name}")

    def declare_queue(self, name: str, *, limited: bool = False, vhost: str = "/", **options: object) -> None:
        """Declare a durable queue. An option such as `delivery_limit` becomes the argument `x-delivery-limit`."""
        options.setdefault("queue_type", self.queue_type)
        if limited:
            options.update(max_length=CAPACITY, overflow="reject-publish")
        arguments = {"x-" + key.replace("_", "-"): value for key, value in options.items()}
        path = f"queues/{quote(vhost, safe='')}/{quote(name, safe='')}"
        self.manage("PUT", path, {"durable": True, "arguments": arguments})

    def delete_queue(self, name: str) -> None:
        self.manage("DELETE", f"queues/%2F/{quote(name, safe='')}")

    def list_queues(self, vhost: str = "/") -> dict[str, dict[str, Any]]:
        """Return the arguments of each queue."""
        queues = self.manage("GET", f"queues/{quote(vhost, safe='')}?disable_stats=true")
        return {queue["name"]: queue["arguments"] for queue in queues}

    def manage(self, method: str, path: str, body: object = None) -> Any:
        """Call the HTTP management API and return the decoded response."""
        credentials = base64.b64encode(b"guest:guest").decode()
        headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", self._http_port, timeout=START_TIMEOUT)) as connection:
            connection.request(method, f"/api/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        assert response.status < 300, f"{method} {path}: {response.status} {content!r}"
        return json.loads(content) if content else None

    @contextmanager
    def pause_leader(self, queue: str) -> Iterator[None]:
        """Suspend the process that leads a quorum queue on this node, so that its commands wait as on a slow disk."""
        self.control("eval", f"sys:suspend('%2F_{queue}').")
        try:
            yield
        finally:
            self.control("eval", f"sys:resume('%2F_{queue}').")

    def end_at_next_request(self, queue: str, reason: str = "normal") -> None:
        """Have a classic queue's process end while a session waits for it. A deleted queue's reason is `normal`.

        Only a send or a detach counts, because the broker's metrics collector also calls each queue every two minutes.
        """
        self.control(
            "eval",
            f"""{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{queue}">>)),
            Process = amqqueue:get_pid(Queue),
            sys:suspend(Process),
            spawn(fun Watch() ->
                {{messages, Waiting}} = process_info(Process, messages),
                case [send || {{'$gen_cast', {{deliver, _, _}}}} <- Waiting]
                    ++ [detach || {{'$gen_call', _, {{stop_consumer, _}}}} <- Waiting] of
                    [] -> timer:sleep(10), Watch();
                    _ -> sys:terminate(Process, {reason})
                end
            end).""",
        )

    def join_cluster(self) -> None:
        self.control("join_cluster", self._seed.node_name)

    def control(self, *arguments: str) -> None:
        """Run rabbitmqctl against this node."""
        command = [fetch.rabbitmq() / "rabbitmqctl", *arguments]
        subprocess.run(command, env={**os.environ, **self.environment()}, check=True, timeout=START_TIMEOUT)


class OAuthRabbitMQ(RabbitMQ):
    """RabbitMQ 4 with its OAuth 2 plugin. It trusts the tokens from `issue_token`."""

    name = "rabbitmq-oauth"
    _plugins = "rabbitmq_management,rabbitmq_auth_backend_oauth2"

    def configure(self) -> None:
        self._key = rsa.generate_private_key(65537, 2048)
        public_key = self._key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        (self.folder / "issuer.pem").write_bytes(public_key)
        self._settings = (
            "auth_backends.1 = rabbit_auth_backend_oauth2",
            "auth_backends.2 = internal",  # For the management API.
            "auth_oauth2.resource_server_id = rabbitmq",
            f"auth_oauth2.signing_keys.issuer = {self.folder / 'issuer.pem'}",
        )
        super().configure()

    def issue_token(self, lifetime: int) -> str:
        """Return a JSON Web Token with all permissions that expires in `lifetime` seconds."""

        def encode(data: bytes) -> bytes:
            return base64.urlsafe_b64encode(data).rstrip(b"=")

        scopes = [f"rabbitmq.{permission}:*/*" for permission in ("configure", "read", "write")]
        claims = {"sub": "shop", "aud": ["rabbitmq"], "scope": scopes, "exp": int(time.time()) + lifetime}
        content = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "issuer"}, claims))
        return (content + b"." + encode(self._key.sign(content, PKCS1v15(), SHA256()))).decode()


class CertificateRabbitMQ(RabbitMQ):
    """RabbitMQ 4 with a TLS listener, on which a client may log in as the common name of its certificate."""

    name = "rabbitmq-certificates"
    _plugins = "rabbitmq_management,rabbitmq_auth_mechanism_ssl"

    def configure(self) -> None:
        self.tls_port, self.ca = free_port(), self.folder / "ca.pem"
        self._authority = trustme.CA()
        self._authority.cert_pem.write_to_path(self.ca)
        own = self.issue_certificate("localhost")
        mechanisms = ("PLAIN", "AMQPLAIN", "EXTERNAL")
        self._settings = (
            f"listeners.ssl.1 = 127.0.0.1:{self.tls_port}",
            f"ssl_options.cacertfile = {self.ca}",
            f"ssl_options.certfile = {own}",
            f"ssl_options.keyfile = {own}",
            "ssl_options.verify = verify_peer",
            "ssl_options.fail_if_no_peer_cert = false",
            "ssl_cert_login_from = common_name",
            *(f"auth_mechanisms.{number} = {name}" for number, name in enumerate(mechanisms, 1)),
        )
        super().configure()

    def issue_certificate(self, name: str) -> Path:
        """Return a file with a certificate and its key."""
        path = self.folder / f"{name}.pem"
        self._authority.issue_cert(name, common_name=name).private_key_and_cert_chain_pem.write_to_path(path)
        return path


class RabbitMQ3(_Node):
    """Debian's RabbitMQ 3. It has only `plain` queues."""

    name = profile = "rabbitmq-3"
    title = "RabbitMQ 3"
    queue_prefix = "/amq/queue/"

    def configure(self) -> None:
        self._write_config("rabbitmq_amqp1_0")
        self._start_epmd(fetch.program("epmd", self.title))

    def command(self) -> list[str]:
        return [str(fetch.rabbitmq_3())]


@contextmanager
def rabbitmq_cluster(folder: Path) -> Iterator[list[RabbitMQ]]:
    """Run a cluster of three nodes."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(RabbitMQ(folder / "1"))]
        for name in "23":
            nodes.append(stack.enter_context(RabbitMQ(folder / name, seed=nodes[0])))
            nodes[-1].join_cluster()
        yield nodes
