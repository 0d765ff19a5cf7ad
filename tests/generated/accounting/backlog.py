"""A listener that forwards a short backlog, of which each message can do harm in its own way."""

import socket
import threading
from collections import Counter
from contextlib import ExitStack, closing
from typing import NamedTuple

import jmsish
from jmsish.codec.conditions import DECODE_ERROR
from jmsish.testing import cut
from tests.support.app import TIMEOUT, wait_for
from tests.support.protocol import frames
from tests.support.protocol.raw import split
from tests.support.relay import UP, Relay
from tests.support.scenarios.shared_commit_scenarios import hold_commits

MAX_MESSAGE_SIZE = 10_000
SMALL_QUEUE = 6
ENDS_CONNECTION = "above the frame size"
"""A `Wire` answers a message with this text as ActiveMQ Classic answers one that is too large."""
CONFIG = {"policy": {"auto_create": False, "max_message_size": MAX_MESSAGE_SIZE, "max_transaction_size": 20}}


class Setup(NamedTuple):
    """A broker, and the options of a listener whose first full batch is "abcd"."""

    options: dict
    profile: str | None = None
    """The client's profile on the bundled broker, which selects how it commits."""
    emulation: str | None = None
    has_groups: bool = False
    bodies: str = "abcde"

    @property
    def is_transacted(self):
        return self.profile != "solace" and self.emulation != "rabbitmq"

    @property
    def keeps_messages_of_refused_commit(self):
        return self.profile is None and self.emulation is None

    @property
    def is_serial(self):
        return self.options.get("concurrency", 1) == 1

    def group_of(self, body):
        return f"group {ord(body) % 2}" if self.has_groups else None


BATCH, AUTO = {"batch_size": 4}, {"batch_size": "auto", "prefetch": 10}
SHARED = {"batch_size": "shared", "concurrency": 2}
AFTER_WARM_UP = "xyzabcde"  # automatic batches have 1, 2 and 4 messages
SETUPS = {
    "single": Setup({}),
    "batch": Setup(BATCH),
    "confirmed batch": Setup(BATCH, profile="broker-j"),
    "automatic batch": Setup(AUTO, has_groups=True, bodies=AFTER_WARM_UP),
    "shared commit": Setup(SHARED),
    "shared commit with groups": Setup(SHARED, has_groups=True),
    "artemis batch": Setup(BATCH, emulation="artemis"),
    "artemis shared commit": Setup(SHARED, emulation="artemis"),
    "classic batch": Setup(BATCH, emulation="activemq"),
    "acknowledged batch": Setup(AUTO, profile="solace", bodies=AFTER_WARM_UP),
    "acknowledged groups": Setup({"concurrency": 2}, profile="solace", has_groups=True),
    "rabbitmq": Setup(AUTO, emulation="rabbitmq", has_groups=True, bodies=AFTER_WARM_UP),
}


class Wire(Relay):
    """A relay that sees each frame, and can end the connection or have the broker seem to take a message back."""

    def __init__(self, broker):
        self.requests_left = None
        """After how many more of the client's requests the connection ends. The last one gets no answer."""
        self.deliveries = []
        """The client's socket and the frame of each of the broker's transfers."""
        self._silenced = None
        self._lock_of_client = threading.Lock()
        super().__init__(("127.0.0.1", broker.listen().port))

    def relay(self, source, sink, direction):
        rest = b""
        while source is not self._silenced and (data := source.recv(65536)):
            whole, rest = split(rest + data)
            (self._pass_up if direction == UP else self._pass_down)(whole, source, sink)
        # The client notices the end only after the broker has, so the broker has requeued the messages by then.
        sink.shutdown(socket.SHUT_WR)

    def _pass_up(self, data, client, broker):
        if ENDS_CONNECTION.encode() in data:
            self._silenced = client
            return self._inject(client, "close", error=frames.composite("error", condition=DECODE_ERROR))
        if not self.requests_left:
            return broker.sendall(data)
        for frame in frames.read(data):
            self.requests_left -= frame.name in ("attach", "transfer")
            if not self.requests_left:
                self._silenced = client
                return broker.sendall(frame.data)
            broker.sendall(frame.data)

    def _pass_down(self, data, broker, client):
        if self.requests_left is None:  # decoding takes time, and a run that counts requests does not need it
            self.deliveries += [(client, each) for each in frames.read(data) if each.name == "transfer"]
        with self._lock_of_client:
            if client is not self._silenced:
                client.sendall(data)

    def take_back_first_delivery(self):
        """Release the delivery in the broker's name, as RabbitMQ 4.3 does at its consumer timeout."""
        client, transfer = self.deliveries[0]
        released = frames.composite("released")
        self._inject(client, "disposition", transfer.channel, role=False, first=transfer.delivery_id, state=released)

    def _inject(self, client, *arguments, **fields):
        with self._lock_of_client:
            client.sendall(frames.write(*arguments, **fields))


class Backlog(ExitStack):
    """Each call sends its body to "before", does what `act` says, and sends its body to "after"."""

    def __init__(self, api, setup, monkeypatch, has_wire=False, **options):
        super().__init__()
        self.setup = setup
        self.calls = []
        """The body and the attempt of each call."""
        self.observed = []
        self._monkeypatch = monkeypatch
        # Make the batches independent of the machine's speed.
        for name in ("_MIN_FILL_SECONDS", "_MAX_FILL_SECONDS"):
            monkeypatch.setattr(f"jmsish.app.batching.{name}", TIMEOUT)
        monkeypatch.setattr("jmsish.app.flapping._MIN_SECONDS", 0.001)
        monkeypatch.setattr("jmsish.app.policy._MIN_PAUSE_DELAY", 0.005)
        for name in ("sync", "aio"):
            monkeypatch.setattr(f"jmsish.app.{name}.worker.lifecycle._MIN_RECOVERY_DELAY", 0.001)
        config = None if setup.emulation else CONFIG
        self.broker = self.enter_context(jmsish.EmbeddedBroker(profile=setup.emulation, config=config))
        for name in ("in", "before", "after", "dead"):
            self.broker.declare_queue(name)
        self.broker.declare_queue("small", max_messages=SMALL_QUEUE)
        if setup.emulation is None:
            self.broker.declare_exchange("unbound", type="fanout", unroutable="reject")
        self.wire = self.enter_context(closing(Wire(self.broker))) if has_wire else None
        self.worker = api.Worker((self.wire or self.broker).url, profile=setup.profile, **options)
        self.worker.observer(lambda context, error: self.observed.append((context.message.body, error is None)))
        self.send("in", *setup.bodies)

    def send(self, destination, *bodies):
        with jmsish.JMSTemplate(self.broker.url) as jms:
            for body in bodies:
                jms.send(destination, body, properties={"JMSXGroupID": self.setup.group_of(body)})

    def listen(self, act, source="in", **options):
        @self.worker.listener(source, **{"backoff": 0, "dead_letter": "dead"} | self.setup.options | options)
        def forward(body: str, context):
            self.calls.append((body, context.attempt))
            context.send("before", body)
            act(body, context)
            context.send("after", body)

    def fill_first_shared_commit(self):
        """Have all messages share a commit. The messages of a group never do."""
        if not self.setup.has_groups:
            hold_commits(self._monkeypatch, lambda tickets: len(tickets) == len(self.setup.bodies))

    def cut(self, at=None):
        cut(getattr(self.worker, "_target", self.worker), at=at)

    def wait_until_empty(self):
        wait_for(lambda: self.broker.queue("in").depth == 0 or not self.worker.health.alive)

    def read(self, queue):
        return [message.body for message in self.broker.queue(queue).messages()]

    def list_attempts(self, body):
        return [attempt for called, attempt in self.calls if called == body]

    def check_output(self, queue, expected, may_repeat=False):
        """Check that each expected body has arrived once, and in the order that the listener promises."""
        arrived = self.read(queue)
        if may_repeat:
            arrived = list(dict.fromkeys(arrived))
        assert Counter(arrived) == Counter(expected)
        if self.setup.is_serial:
            assert arrived == list(expected)
        elif self.setup.has_groups:
            assert sorted(arrived, key=self.setup.group_of) == sorted(expected, key=self.setup.group_of)
