"""The handlers and middleware of one service, which fail as the ledger tells them to."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import jmsish
from tests.generated.accounting.ledger import FLAKY_FAILURES, OUTAGE_FAILURES, STORM_CUTS, TYPES, Item

RECONNECT_SECONDS = 0.3
DELAY_SECONDS = 0.5  # a shorter one may have passed by the time that the relay reads the row


@dataclass(frozen=True)
class Down(Exception):
    """A dependency is down. The class is frozen, so that nothing may modify the exception on its way."""

    name: str


class Flaky(Exception):
    pass


class Caught(Exception):
    pass


class Call(NamedTuple):
    """One item's part in a call of a handler."""

    message: jmsish.Message
    item: Item
    number: int
    count: int


class Service:
    """Reads events with one worker, and the lines that they lead to with one or two others."""

    def __init__(self, name, system):
        self.name, self.system = name, system
        self.features, self.ledger, self.database = system.features, system.ledger, system.database
        self.events_queue, self.lines_queue, self.dead_queue = (
            system.declare(f"{name}.{purpose}") for purpose in ("events", "lines", "dead")
        )
        self.workers = [self._create_front(), *(self._create_back() for _ in range(self.features.workers))]
        if system.deployment is not None:
            create = self._create_front if self.features.successor == "events" else self._create_back
            system.deployment.successors[name] = create()

    def _create_front(self):
        features, system, source = self.features, self.system, self.features.source
        has_client_id = source in ("durable", "client-ids")
        options = {"selector": system.selector} if features.selector else {}
        if source not in ("queue", "topic"):
            # With client IDs, the services use one name for different subscriptions.
            options["subscription"] = system.prefix + ("orders" if has_client_id else self.name)
            options |= {"durable": source != "shared", "shared": source != "durable"}
        if system.reads_events_serially:
            options["concurrency"] = 1
        if source == "topic":
            options["retry"] = "hold"
        client_id = {"client_id": system.prefix + self.name} if has_client_id else {}
        worker = system.create_worker(is_exposed=system.has_durable_source, **client_id)
        destination = self.events_queue if source == "queue" else system.topic("*" if source == "wildcard" else 0)
        for kind in {False: [None], True: TYPES, "fallback": [TYPES[1], None]}[features.typed]:
            # A typed listener's key need not tell the types apart.
            self._listen(worker, destination, "order" if features.typed else "item", type=kind, **options)
        return worker

    def _create_back(self):
        worker = self.system.create_worker(is_exposed=True)
        self._listen(worker, self.lines_queue, "item")
        return worker

    def _listen(self, worker, destination, key_property, **options):
        features, is_async = self.features, self.features.api == "coroutines"
        middleware = []
        if self.database is not None:
            inbox = self.database.inbox
            middleware = [inbox if features.key == "id" else inbox.with_key(lambda m: m.properties[key_property])]
        if features.middleware is not None:
            behaviour, place = features.middleware.split("-")
            middleware.insert(0 if place == "outside" else 1, MIDDLEWARE[behaviour][is_async])
        if self.system.deployment is not None:
            middleware.insert(0, self.system.deployment.create_middleware(self.name, worker))
        flow = self.system.flow | {"retry": features.retry}
        # A worker cannot tell another's lost connections from crashes, which use one attempt of a message, and one of
        # each delayed copy.
        failing_copies = FLAKY_FAILURES if features.retry == "requeue" else 1
        attempts_for_crashes = failing_copies if self._has_rivals else 0

        body_type = list[dict] if features.list_size else dict

        def handle(body: body_type, context):
            calls = self._begin(body, context)
            with self.ledger.running(id(worker), calls):
                if (seconds := self._cut(calls)) is not None:
                    time.sleep(seconds)
                    raise Down("storm")
                if self.ledger.take_ending([call.item for call in calls]):
                    self.database.end_transaction(context.state.get("db"), calls[0].number)
                for _, item, number, _ in calls if self.database is not None else ():
                    self.database.record(context, item, number, self._create_hook(context, item, number))
                if self.system.sends_directly:
                    return self._finish_directly(context, calls)
                return self._finish(context, calls)

        async def handle_async(body: body_type, context):
            calls = self._begin(body, context)
            with self.ledger.running(id(worker), calls):
                if (seconds := self._cut(calls)) is not None:
                    await asyncio.sleep(seconds)
                    raise Down("storm")
                if self.ledger.take_ending([call.item for call in calls]):
                    await context.state["db"].run_sync(self.database.end_transaction, calls[0].number)
                for _, item, number, _ in calls if self.database is not None else ():
                    await self.database.record_async(context, item, number, self._create_hook(context, item, number))
                if self.system.sends_directly:
                    return await asyncio.to_thread(self._finish_directly, context, calls)
                return self._finish(context, calls)

        worker.listener(
            destination,
            max_attempts=FLAKY_FAILURES + 1 + attempts_for_crashes,
            backoff=0.001,
            max_backoff=0.001,
            pause_on=Down,
            dead_letter=self.dead_queue,
            middleware=middleware,
            **flow | options,
        )(handle_async if is_async else handle)

    def _cut(self, calls):
        """Cut the connections during a call of the storm's item, and return how long the call then lasts."""
        cuts = calls[0].count - FLAKY_FAILURES
        if [call.item for call in calls] != [self.system.storm_item] or not 0 < cuts <= STORM_CUTS:
            return None
        self.system.cut()
        # The first call outlasts the reconnect, so that the message is redelivered beside it.
        return RECONNECT_SECONDS if cuts == 1 else RECONNECT_SECONDS / 10

    def _begin(self, body, context):
        messages = context.messages
        if self.features.failure == "fail" and not self.system.sends_directly:
            with suppress(jmsish.IllegalStateError):
                context.fail(0, KeyError())
                self.ledger.problems.append("context.fail was accepted under the inbox, or without a list")
        if size := self.features.list_size:
            if not 0 < len(body) == len(messages) <= size:
                self.ledger.problems.append(f"a list had {len(body)} bodies and {len(messages)} messages")
            if len(messages) > 1 and (context.attempt > 1 or any(map(_has_been_tried, messages))):
                self.ledger.problems.append("a retry or a redelivery was not alone")
        return [self._begin_item(context, message, is_alone=len(messages) == 1) for message in messages]

    def _begin_item(self, context, message, is_alone):
        item = Item(self.name, message.properties["item"])
        number, count = self.ledger.record_call(item, is_alone)
        if count == 1 and context.attempt > message.delivery_count and not self.features.faults:
            self.ledger.problems.append(f"{item} began at attempt {context.attempt}")
        if time.time() < message.properties.get("due", 0):
            self.ledger.problems.append(f"{item} arrived before its delivery time")
        if self._has_one_history:
            self.ledger.record_attempt(item, message.jms_message_id, context.attempt)
        if item.is_event and self.features.source == "wildcard" and item not in self.ledger.cured:
            if str(message.jms_destination) != self.system.topic(item.order):
                self.ledger.problems.append(f"{item} names {message.jms_destination} as its topic")
        first_sent = message.properties.get("jmsish_original_timestamp")
        if (first_sent is None) == ("jmsish_original_destination" in message.properties):
            self.ledger.problems.append(f"{item} has lost the time of its first send, or has inherited another's")
        self.system.on_call(number)
        return Call(message, item, number, count)

    @property
    def _has_rivals(self):
        """Whether two workers can read one source."""
        return self.features.workers > 1 or self.features.successor is not None

    @property
    def _has_one_history(self):
        """Whether one run of one worker sees every attempt of a message ID. A relay or a requeue can repeat an ID."""
        features = self.features
        repeats_ids = features.database is not None or features.retry == "requeue"
        return not self._has_rivals and features.faults != "restarts" and not repeats_ids

    def _create_hook(self, context, item, number):
        def after_commit():
            # Middleware may have caught this call's failure, and SQLAlchemy does not tie a hook to a savepoint.
            if self.features.middleware not in ("retry-inside", "catch-inside"):
                if not self.database.query(f"SELECT 1 FROM effects WHERE number = {number}"):
                    self.ledger.problems.append(f"the hook of {item} ran before its commit")
            context.send(self.system.receipts, json=number)
            raise RuntimeError("the hook failed")

        return after_commit

    def _finish(self, context, calls):
        """Make the sends of each item, and then succeed or fail. Return the reply."""
        for message, item, number, count in calls:
            replies = self.features.output == "reply" and not item.is_event
            for properties, options in self._list_lines(item):
                self._send(context, message, self.lines_queue, properties, **options)
            stamp = {"service": self.name, "item": item.name, "call": number}
            if not replies:
                self._send(context, message, self.system.sink, stamp)
            self._meet_fate(item, count)
            if self.ledger.fates.get(item) == "unheard":
                context.send(f"topic://{self.system.prefix}unheard", "anyone?")
            if replies:
                reply = jmsish.TextMessage("{}")
                reply.properties.update({**message.properties, **stamp})
                return reply
        return "for a requester that has gone" if item.is_event and not self.features.list_size else None

    def _finish_directly(self, context, calls):
        """Finish a list without the inbox. Its handler must be atomic, so every failure precedes the first effect."""
        for index, call in enumerate(calls):
            try:
                self._meet_fate(call.item, call.count)
            except Exception as error:
                # Middleware can catch only what is raised.
                if self.features.failure == "raise" or isinstance(error, Caught):
                    raise
                context.fail(index, error)
                self.ledger.record_reported_failure(call.item, call.count)
        for call in [call for index, call in enumerate(calls) if index not in context.failed]:
            for properties, options in self._list_lines(call.item):
                self.system.template.send(self.lines_queue, json={}, properties=properties, **options)
            self.system.direct_outputs.append((call.item, call.number))

    def _list_lines(self, item):
        """Yield the properties and options of each line that an item leads to."""
        for child in item.children:
            options = {"reply_to": self.system.sink} if self.features.output == "reply" else {}
            properties = {"item": child.name} | ({"JMSXGroupID": "hot"} if self.features.groups == "hot" else {})
            if self.features.delay and child.name.endswith("/1"):
                options["delivery_delay"] = DELAY_SECONDS
                properties["due"] = time.time() + DELAY_SECONDS - 0.002  # times are cut to milliseconds
            yield properties, options

    def _meet_fate(self, item, count):
        """Raise if this call of the item must fail."""
        fate = self.ledger.fates.get(item)
        if fate == "permanent":
            raise jmsish.DeadLetter(fate)
        if fate == "caught":
            raise Caught
        if fate == "poison" and item not in self.ledger.cured:
            raise KeyError(fate)
        if fate == "flaky" and count <= FLAKY_FAILURES:
            raise Flaky
        if fate == "outage" and count <= OUTAGE_FAILURES:
            seconds = 0.01 if self.features.outage == "retry_after" else 1 - count
            raise Down(fate) if self.features.outage == "pause_on" else jmsish.DependencyDown(retry_after=seconds)

    def _send(self, context, message, destination, properties, **options):
        way = self.features.forward
        if way == "new":
            context.send(destination, json={}, properties=properties, **options)
        elif way == "properties":
            context.send(destination, json={}, properties={**message.properties, **properties}, **options)
        elif way == "message":
            context.send(destination, message, properties=properties, **options)
        else:
            self.database.send(context, destination, message, properties=properties, **options)


def _has_been_tried(message):
    return message.delivery_count > 1 or "jmsish_retry_attempts" in message.properties


def _retry(context, call_next):
    try:
        return call_next()
    except Flaky:
        return call_next()


async def _retry_async(context, call_next):
    try:
        return await call_next()
    except Flaky:
        return await call_next()


def _catch(context, call_next):
    try:
        return call_next()
    except Caught:
        if len(context.messages) > 1:  # catching would drop the rest of the list
            raise
        return None


async def _catch_async(context, call_next):
    try:
        return await call_next()
    except Caught:
        if len(context.messages) > 1:
            raise
        return None


def _fail(context, call_next):
    call_next()
    raise RuntimeError("failed after the commit")


async def _fail_async(context, call_next):
    await call_next()
    raise RuntimeError("failed after the commit")


def _twice(context, call_next):
    call_next()
    return call_next()


async def _twice_async(context, call_next):
    await call_next()
    return await call_next()


MIDDLEWARE = {
    "retry": (_retry, _retry_async),
    "catch": (_catch, _catch_async),
    "fail": (_fail, _fail_async),
    "twice": (_twice, _twice_async),
}
for plain, coroutine in MIDDLEWARE.values():
    plain.takes_lists = coroutine.takes_lists = True
