"""Builds a system from its features, runs it until every item has reached its end, and checks the ledger."""

import io
import math
import random
import threading
import time
import uuid
from collections import deque
from contextlib import ExitStack, closing, nullcontext, redirect_stderr, redirect_stdout
from itertools import groupby
from unittest.mock import patch
from urllib.parse import urlsplit

import jmsish
from jmsish.cli.main import main as run_command
from tests.generated.accounting.back_pressure import BackPressure
from tests.generated.accounting.cancelled_call import outlast_cancelled_calls
from tests.generated.accounting.databases import DATABASES
from tests.generated.accounting.deployment import Deployment, has_stopped
from tests.generated.accounting.held_claim import outlast_held_claim
from tests.generated.accounting.incidents import Incident
from tests.generated.accounting.ledger import GROUPS, ORDERS, Item, Ledger
from tests.generated.accounting.liveness import FAULTS, MODES, URLS, Liveness
from tests.generated.accounting.service import Service
from tests.support.app import TIMEOUT, blocking_api, wait_for
from tests.support.rabbitmq_4_3 import scripted_4_3
from tests.support.relay import Relay

PROFILES = {"jmsish": "jmsish", "artemis": "artemis", "no-transactions": "solace", "rabbitmq": "rabbitmq"}
"""The client's profile on the bundled broker, which selects how it commits. RabbitMQ is also emulated."""
SINK_LIMITS = {
    "reject": {"max_messages": 12, "overflow": "reject"},
    "block": {"max_messages": 12, "overflow": "block"},
    "trickle": {"max_messages": 2, "overflow": "block"},  # and it is read one message at a time
}
EXCHANGE_KEY = "events/São Paulo"  # RabbitMQ refuses this unless the client encodes it
MAX_FAULTS = 3
INSTRUCTION = "AMQ_SCHEDULED_REPEAT"
SELECTED = "ID:selected"
"""The correlation ID of the events that a listener with a selector gets."""


def run(features, database_url, server=None, patience=TIMEOUT, declares=False):
    """Run one system, on the bundled broker unless `server` is a launcher from `tests.interop.brokers`.

    It has lost a message if nothing arrives for `patience` seconds. With `declares`, the client creates the queues.
    """
    with ExitStack() as stack:
        # A storm makes the worker back off, which would take most of a minute with the real maximum.
        for api in ("sync", "aio"):
            stack.enter_context(patch(f"jmsish.app.{api}.worker.lifecycle._MAX_RECOVERY_DELAY", 0.2))
        System(features, database_url, server, stack, declares or features.broker == "rabbitmq").run(patience)


class System:
    def __init__(self, features, database_url, server, stack, declares):
        self.features, self._server, self._stack, self._declares = features, server, stack, declares
        self._is_transacted = server.transactions if server else features.broker in ("jmsish", "artemis")
        self._can_share_commits = self._is_transacted and (server is None or server.name == "artemis")
        self._always_shares_commits = server is not None and server.name == "broker-j"
        self.prefix = f"{uuid.uuid4().hex[:8]}-"
        self._choose = choose = random.Random(features.seed)
        self.api = stack.enter_context(blocking_api("sync" if features.api == "threads" else "aio"))
        self._start_broker()
        is_rabbitmq = server.name == "rabbitmq" if server else declares
        self._exchange = f"{self.prefix}shop" if features.exchange and is_rabbitmq else None
        self.database = None
        if features.database is not None:
            self.database = DATABASES[features.database](database_url, features)
            stack.callback(self.database.close, self.api)
        self.has_durable_source = features.source not in ("topic", "shared")
        # Listeners without a subscription name share their inbox records, which two workers cannot notice.
        names = ("billing",) if features.source == "topic" else ("billing", "shipping")
        # `jmsish move` reaches a subscription on some brokers. On others, an event is published again, and the inbox
        # of the other service skips it.
        is_reachable = features.source == "queue" or server is None or server.name == "artemis" or declares
        self._can_move = is_reachable and not features.selector
        can_replay = features.source == "queue" or (self.has_durable_source and (self._can_move or features.database))
        self.ledger = Ledger(choose, names, can_replay, catches=features.middleware == "catch-inside")
        self.sink = self._declare_sink()
        self.receipts = self.declare("receipts") if features.session == "hooks" else None
        """Where each commit hook sends the number of its call."""
        self.sends_directly = features.list_size is not None and self.database is None
        """Whether the handlers lack `context.send`, and use `template` and `direct_outputs` instead."""
        self.template = stack.enter_context(jmsish.JMSTemplate(self.url)) if self.sends_directly else None
        self.direct_outputs = deque()
        is_classic = server is not None and server.name == "classic"
        self.deployment = Deployment(features, self.ledger, choose, is_classic) if features.successor else None
        self._started = []
        self._exposed = []  # the workers that suffer the faults
        self.services = [Service(name, self) for name in names]
        if self._exchange:
            self._declare_exchange()
        calls = range(1, len(self.ledger.fates))
        self._faults = set(choose.sample(calls, MAX_FAULTS)) if features.faults else set()
        self._wants_restart = threading.Event()
        self._progress_at = time.monotonic()
        self.storm_item = None
        """A line that fails, and then loses the connection in each of many calls."""
        if features.storm:
            self.storm_item = choose.choice(sorted(each for each in self.ledger.expected if not each.is_event))
            self.ledger.fates[self.storm_item] = "flaky"
        if features.ending:
            good = [item for item, fate in self.ledger.fates.items() if fate == "good"]
            events = [item for item in good if item.is_event and (can_replay or features.ending == "rollback")]
            for items in filter(None, (events, [item for item in good if not item.is_event])):
                self.ledger.endings[choose.choice(items)] = features.ending

    def _start_broker(self):
        self._options = {"local_message_expiry": self.features.local_message_expiry}
        if self._server is None:
            self._broker = self._stack.enter_context(
                jmsish.EmbeddedBroker(profile="rabbitmq" if self._declares else None)
            )
            self._options["profile"] = PROFILES[self.features.broker]
            self.url = self._broker.url
        else:
            self.url = self._server.url
            if self._declares:
                self._stack.callback(self._delete_queues)
        self._exposed_url = self.url
        if self.features.faults in ("cuts", "failover"):
            address = urlsplit(self._server.url if self._server else self._broker.listen().url)
            self._proxy = self._stack.enter_context(closing(Relay((address.hostname, address.port))))
            self._exposed_url = address.geturl().replace(f":{address.port}", f":{self._proxy.port}")
            if self.features.faults == "failover":
                self._exposed_url = f"failover:({self._exposed_url})"
        if self._declares:
            self.url, self._exposed_url = (f"{url}?jms.declare=true" for url in (self.url, self._exposed_url))

    def _declare_sink(self):
        if not self.features.full:
            return self.declare("sink")
        if self._server is None and self._declares and self.features.full == "reject":
            arguments = {"x-max-length": 12, "x-overflow": "reject-publish"}
            with jmsish.JMSTemplate(self.url, timeout=TIMEOUT) as template:
                template.declare_queue(f"{self.prefix}sink", arguments=arguments)
            return f"{self.prefix}sink"
        if self._server is None:
            return self.declare("sink", **SINK_LIMITS[self.features.full])
        if self._server.name == "artemis":  # its launcher limits an address by its name
            return f"blocked.{self.prefix}sink"
        return self.declare("sink", limited=True)

    def _declare_exchange(self):
        """Give each service's queue two bindings that match every event. A subscription makes its own binding."""
        with jmsish.JMSTemplate(self.url, timeout=TIMEOUT) as template:
            template.declare_exchange(self._exchange, "topic")
            for service in self.services if self.features.source == "queue" else ():
                template.declare_queue(service.events_queue)
                for key in ("#", "*", f"{self.prefix}{EXCHANGE_KEY}"):
                    template.bind_queue(service.events_queue, self._exchange, key)
                template.unbind_queue(service.events_queue, self._exchange, "#")

    def _delete_queues(self):
        """Each quorum queue keeps files open."""
        for name in self._server.list_queues():
            if self.prefix in name:
                self._server.delete_queue(name)

    # For the services

    def declare(self, name, **limits):
        if limits or not self._declares:
            (self._server or self._broker).declare_queue(self.prefix + name, **limits)
        return self.prefix + name

    @property
    def selector(self):
        """Matches the published events by a header, which a copy must keep. Artemis has its own name for the mode."""
        if self._server is not None and self._server.name == "artemis":
            return "AMQDurable = 'NON_DURABLE'"
        # The bundled broker does not know that name, and Artemis's profile refuses the usual one on a topic.
        if self._options.get("profile") == "artemis" and self.features.source != "queue":
            return f"JMSCorrelationID = '{SELECTED}'"
        return "JMSDeliveryMode = 'NON_PERSISTENT'"

    @property
    def flow(self):
        lists = ("list_size", "list_wait") if self.features.list_size else ()
        return {name: getattr(self.features, name) for name in ("batch_size", "concurrency", "prefetch", *lists)}

    @property
    def reads_events_serially(self):
        """Whether the source allows only one consumer, which the units of a listener could not share."""
        shares_commits = self._always_shares_commits or (
            self.features.batch_size == "shared" and self._can_share_commits
        )
        shares_consumer = shares_commits or not self._is_transacted
        return self.features.source == "topic" or (self.features.source == "durable" and not shares_consumer)

    def topic(self, order):
        exchange = f"/exchanges/{self._exchange}/" if self._exchange else ""
        key = EXCHANGE_KEY if self._exchange else "events"
        return f"topic://{exchange}{self.prefix}{key}" + (f".{order}" if self.features.source == "wildcard" else "")

    def create_worker(self, is_exposed, **options):
        url, options = self._exposed_url if is_exposed else self.url, self._options | options
        if self.features.full:
            options["send_timeout"] = 0.05
        worker = (
            self.database.create_worker(self.api, url, **options) if self.database else self.api.Worker(url, **options)
        )
        self._exposed += [worker] * is_exposed
        return worker

    def on_call(self, number):
        if number not in self._faults:
            return
        if self.features.faults == "restarts":
            self._wants_restart.set()
        else:  # lands during the handler, the sends or the commit
            threading.Thread(target=self.cut).start()

    def cut(self):
        self._progress_at = time.monotonic()  # a storm lets nothing through, but its number of cuts is fixed
        self._proxy.cut()

    # Running

    def run(self, patience):
        workers = [worker for service in self.services for worker in service.workers]
        connection = self._stack.enter_context(jmsish.connect(self.url))
        self._session = connection.create_session()
        self._sink = self._session.create_consumer(self.sink, prefetch=0 if self.features.full else None)
        self._dead = {service: self._session.create_consumer(service.dead_queue) for service in self.services}
        self._replay_queue = self.declare("replay")
        relay = None
        if self.database is not None:
            relay = self.database.relay(
                self._exposed_url, poll_interval=0.02, order=self.features.relay_order, **self._options
            )
            if self.features.pool == "driver":  # the application gets the connections that this run returns
                with relay:
                    wait_for(lambda: relay.health.active)
            never_committed = {"service": "nobody", "item": "0-rolled-back", "call": 0}
            self._stack.enter_context(self.database.uncommitted_send(self.sink, "{}", properties=never_committed))
            self._stack.enter_context(relay)
        with ExitStack() as self._running:
            for worker in workers:
                self._start(worker)
            wait_for(lambda: all(worker.health for worker in workers))  # a topic keeps nothing for latecomers
            self._publish()
            try:
                self._wait_for_the_end(patience)
            finally:
                if self.deployment is not None:
                    self.deployment.end_job()
            problems = [each.health.problem for each in (*self._started, relay) if each is not None]
        if self.ledger.unfinished():
            print("problems:", problems)
        elif relay is not None:
            wait_for(lambda: not (self._collect() or self.database.query("SELECT id FROM jmsish_outbox")))
        self._collect()
        self._check()
        if self.receipts is not None:
            self._check_receipts(patience)
        if self.features.incident:
            self._run_incident()
        if self.features.full_output:
            self._run_full_output()
        if self.features.exhausted_letters:
            self._run_exhausted_letters()
        if self.features.liveness:
            self._run_liveness(patience)
        if self.features.held_claim:
            outlast_held_claim(self)
        if self.features.cancelled_call:
            outlast_cancelled_calls(self)
        if self.features.back_pressure:
            with jmsish.EmbeddedBroker() as own, BackPressure(own, self.api, self.flow, self._options) as incident:
                getattr(incident, self.features.back_pressure)()

    def _start(self, worker):
        self._running.callback(worker.stop, TIMEOUT)
        worker.start()
        self._started.append(worker)

    def _run_incident(self):
        url = (self._server or self._broker.listen()).url + "?jms.declare=true" * self._declares
        # A stop during a pause returns the group's messages, and a policy that no client can see may limit that.
        is_rabbitmq = self._server is not None and self._server.name == "rabbitmq"
        arguments = {"pauses": 2} if is_rabbitmq and self.features.incident == "deployments" else {}
        queues = [self.declare(f"incident.{purpose}") for purpose in ("in", "out", "dead")]
        with Incident(url, queues, self.api, self.flow, self._options, is_real=self._server is not None) as incident:
            getattr(incident, self.features.incident)(**arguments)

    def _run_exhausted_letters(self):
        """Use the system's broker if it is a real RabbitMQ, and otherwise the script for 4.3."""
        is_real = self._server is not None and self._server.name == "rabbitmq"
        with ExitStack() as stack:
            broker = self._server
            if not is_real:
                stack.enter_context(scripted_4_3())
                broker = stack.enter_context(jmsish.EmbeddedBroker(profile="rabbitmq"))
            queues = [f"{self.prefix}letters.{purpose}" for purpose in ("in", "out", "dead")]
            for name in queues[1:]:
                broker.declare_queue(name)
            url = (broker if is_real else broker.listen()).url
            stack.enter_context(Incident(url, queues, self.api, self.flow, {}, is_real)).exhausted_letters()

    def _run_full_output(self):
        broker = self._server or self._broker
        source, target, dead = (f"{kind}.{self.prefix}output" for kind in ("in", "full", "dead"))
        for name in (source, dead):
            broker.declare_queue(name)
        broker.declare_queue(target, **{"limited": True} if self._server else SINK_LIMITS["reject"])
        url, is_real = (self._server or self._broker.listen()).url, self._server is not None
        # Classic keeps the order of returned messages only for a queue's last consumer.
        flow = self.flow | ({"concurrency": 1} if is_real and self._server.name == "classic" else {})
        with Incident(url, (source, target, dead), self.api, flow, self._options, is_real) as incident:
            incident.full_output()

    def _run_liveness(self, patience):
        def create():
            queues = [f"{self.prefix}{uuid.uuid4().hex[:8]}.{purpose}" for purpose in ("in", "out", "dead")]
            for name in queues:
                (self._server or self._broker).declare_queue(name)
            fault, url_kind = self._choose.choice(FAULTS), self._choose.choice(list(URLS))
            return Liveness(url, queues, self.api, self.flow, self._options, fault, url_kind, patience)

        url = (self._server or self._broker.listen()).url
        with create() as liveness:
            liveness.session_listener(self._choose.choice(MODES if self._is_transacted else MODES[1:]))
        with create() as liveness:
            # That check declares a queue, which a client cannot do on the emulation of Artemis.
            liveness.worker(self._can_share_commits and (self._server is not None or self.features.broker != "artemis"))

    def _publish(self):
        features, choose, sends = self.features, self._choose, []
        with jmsish.connect(self.url) as requester:
            gone = requester.create_session().create_temporary_queue()
        names = self.ledger.events[:]
        if self.database is not None:  # only the inbox recognises a repeat
            names += choose.sample(names, 3) + [item.name for item in self.ledger.endings if item.is_event]
        for name in names:
            order = Item("", name).order
            options = {"type": name.partition("-")[2], "properties": {"item": name, "order": order}}
            if order % 2:
                options["content_type"] = "application/cloudevents+json"
            if features.groups:
                options["properties"]["JMSXGroupID"] = "hot" if features.groups == "hot" else f"group {order % GROUPS}"
            if features.instructions:
                options["properties"][INSTRUCTION] = 0
            if features.key == "id":
                options["message_id"] = f"ID:{name}"
            if features.selector:
                options["delivery_mode"] = jmsish.DeliveryMode.NON_PERSISTENT
                options["correlation_id"] = SELECTED
            if order == 1 and self._server is None:
                options["reply_to"] = gone
            targets = [self.topic(order)]
            if features.source == "queue" and not self._exchange:
                targets = [each.events_queue for each in self.services]
            sends += [((target, "{" if name in self.ledger.garbled else "{}"), options) for target in targets]
        if features.publisher == "outbox":
            self.database.publish(sends)
            return
        if features.publisher == "send_many":
            self.database.publish(self._combine(sends), method="send_many")
            return
        with jmsish.JMSTemplate(self.url, max_sessions=1) as template:
            for arguments, options in sends:
                template.send(*arguments, **options)

    def _combine(self, sends):
        """Yield the arguments of `send_many` for each run of sends to one destination."""
        if self.features.source == "queue":
            sends = sorted(sends, key=lambda send: str(send[0][0]))
        for target, run in groupby(sends, key=lambda send: send[0][0]):
            messages = []
            for (_, body), options in run:
                message = jmsish.TextMessage(body)
                message.jms_type = options["type"]
                message.jms_correlation_id = options.get("correlation_id")
                message.jms_reply_to = options.get("reply_to")
                message.properties.update(options["properties"])
                messages.append(message)
            yield (target, messages), {"delivery_mode": options.get("delivery_mode")}

    def _wait_for_the_end(self, patience):
        self._progress_at = time.monotonic()
        deployment = self.deployment
        while time.monotonic() < self._progress_at + patience:
            if not (self.ledger.unfinished() or (deployment and deployment.is_under_way)):
                break
            if self._wants_restart.is_set():
                self._wants_restart.clear()
                with deployment.may_begin if deployment else nullcontext():
                    self._restart()
            if deployment:
                deployment.advance(self._start)
            self._read_once()
        if deployment:
            deployment.check_finished()

    def _restart(self):
        replaced = self.deployment and self.deployment.old_worker
        workers = [each for each in self._started if each in self._exposed and each is not replaced]
        if not workers:  # the only one is being replaced
            return
        worker = self._choose.choice(workers)
        if self.features.full == "trickle":  # the reader goes on, so that no send runs into its timeout
            wait_for(lambda: has_stopped(worker) or self._read_once())
        worker.stop(TIMEOUT)
        worker.start()
        self._progress_at = time.monotonic()

    def _read_once(self):
        if self._collect(max_outputs=1 if self.features.full == "trickle" else math.inf):
            self._progress_at = time.monotonic()
        self.ledger.check_dead_letters()
        time.sleep(0.02 if self.features.full else 0.01)  # lets the sink fill up

    def _collect(self, max_outputs=math.inf):
        """Record the outputs and dead letters that have arrived, and replay the poison. Return whether any was new."""
        ledger = self.ledger
        known = len(ledger.outputs) + len(ledger.dead)
        while self.direct_outputs:
            item, number = self.direct_outputs.popleft()
            ledger.outputs[item].append(number)
        while max_outputs and (message := self._sink.receive_no_wait()) is not None:
            max_outputs -= 1
            properties = message.properties
            ledger.outputs[Item(properties["service"], properties["item"])].append(properties["call"])
            if leaked := [name for name in properties if name.startswith("jmsish_")]:
                ledger.problems.append(f"the output of {properties['item']} has inherited {leaked}")
            # A handler that copies the properties sets them itself.
            if INSTRUCTION in properties and self.features.forward != "properties":
                ledger.problems.append(f"the output of {properties['item']} has inherited an instruction")
        for service, consumer in self._dead.items():
            while (letter := consumer.receive_no_wait()) is not None:
                item = Item(service.name, letter.properties["item"])
                ledger.dead[item] = letter.properties.get("jmsish_error")
                if INSTRUCTION in letter.properties:
                    ledger.problems.append(f"the dead letter of {item} has inherited an instruction")
                if ledger.fates.get(item) == "poison" or ledger.is_partly_committed(item):
                    ledger.cured.add(item)
                    self._replay(letter, item)
        return len(ledger.outputs) + len(ledger.dead) > known

    def _replay(self, letter, item):
        origin = letter.properties["jmsish_original_destination"]
        if item.is_event and not self._can_move:
            target = origin if self.features.source == "queue" else self.topic(item.order)
            with self._session.create_producer(target) as producer:
                producer.send(letter, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)  # as the selector needs
            return
        with self._session.create_producer(self._replay_queue) as producer:
            # A record holds only in the queue that it names.
            producer.send(letter, properties={"jmsish_dead_letter_queue": str(producer.destination)})
        # On RabbitMQ, the command finds the origin only in a queue without a delivery limit.
        finds_origin = self._declares or self._server is None or self._server.transactions
        targets = [] if finds_origin else [origin]
        window = ["--window", str(self.features.move_window)] if self.features.move_window else []
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
            status = run_command(["move", self.url, self._replay_queue, *targets, *window])
        assert status == 0, output.getvalue()

    def _check_receipts(self, patience):
        """Check that the hook of each call that has committed has got its send through."""
        missing = {number for numbers in self.ledger.outputs.values() for number in numbers}
        with self._session.create_consumer(self.receipts) as consumer:
            while missing and (receipt := consumer.receive(patience)) is not None:
                missing.discard(receipt.json())
        assert not missing, f"the sends of commit hooks were lost: {sorted(missing)}"

    def _check(self):
        features, ledger = self.features, self.ledger
        ledger.check_dead_letters()
        has_cuts = features.faults in ("cuts", "failover")
        # The relay repeats a row whose confirmation is lost or late.
        if self.database is not None:
            ledger.check_outputs(may_repeat=has_cuts)
            effects = self.database.query("SELECT service, item, number FROM effects")
            ledger.check_effects(effects)
            if not has_cuts:  # a cut can lose the dead letter, as the manual warns
                ledger.check_partial_commits()
        elif self.sends_directly:
            ledger.check_outputs(may_repeat=has_cuts)
        elif self._is_transacted:
            ledger.check_outputs(may_repeat=False)
        else:
            # A stop returns a message whose send to the full sink times out, and cannot take back its other sends.
            excused = self.deployment.list_handed_over() if self.deployment and features.full else ()
            ledger.check_outputs(may_repeat=features.faults is not None, excused=excused)
        is_serial = features.concurrency == 1 or self.reads_events_serially
        if features.successor == "events":  # two workers keep only a group's order, and only if the broker helps
            if self._server is not None or features.broker == "rabbitmq":
                return
            is_serial = False
        survives_faults = not features.faults or (is_serial and not has_cuts and self._server is None)
        if (features.retry == "hold" or features.source == "topic") and survives_faults:
            arrives_in_order = features.publisher == "template" or features.relay_order == "all"
            if is_serial and arrives_in_order:
                ledger.check_order(1)
            elif features.groups:
                # Otherwise the relay keeps a group's order only within one topic, and each order may have its own.
                ledger.check_order(GROUPS if arrives_in_order or features.source != "wildcard" else ORDERS)
