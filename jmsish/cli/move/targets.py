"""Finds the target of each message that `jmsish move` moves within a broker.

A subscription's dead letter goes to that subscription's own queue, and never to its topic. Only the bundled broker,
Artemis and RabbitMQ take sends to such a queue, and they are asked whether it exists.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

import jmsish
from jmsish.cli.artemis import ArtemisManagement, ArtemisQueue, NoAnswerError
from jmsish.cli.dead_letters import DeadLetter, read_dead_letter
from jmsish.cli.errors import CommandError
from jmsish.cli.move.client import find_rabbitmq_queues, is_exchange, resolve, traits_of
from jmsish.cli.move.guard import TargetGuard
from jmsish.cli.queue_lookup import QueueLookup


class _Subscription(NamedTuple):
    qualified_name: str
    """``NAME``, or ``CLIENT_ID.NAME``."""
    has_client_id: bool
    target: jmsish.Destination


class _Target(NamedTuple):
    producer: jmsish.MessageProducer
    artemis_queue: ArtemisQueue | None


class MoveTargets:
    """Creates and keeps the producers of one move. ``target`` is None if each message returns to where it failed."""

    def __init__(
        self,
        connection: jmsish.Connection,
        session: jmsish.Session,
        source: jmsish.Queue,
        target: jmsish.Destination | None,
        guard: TargetGuard,
    ) -> None:
        self._guard = guard
        self._connection = connection
        self._session = session
        self._source = source
        self._lookup = QueueLookup(connection)
        self._artemis = ArtemisManagement(connection) if connection.metadata.profile.name == "artemis" else None
        self._origins: Callable[[DeadLetter], _Target] = cache(self._attach_origin)
        self._target = target
        self._given: _Target | None = None
        if target is None:
            return
        if traits_of(connection).transaction_scope is None:
            self._given = self._attach(guard.require_receiver(target), must_exist=False)
            guard.check_receiver(self._given.producer)
        else:
            # The session must attach to the source first. Another one shows now whether the target can be used.
            with connection.create_session() as trial:
                guard.check_receiver(trial.create_producer(target))

    def producer_for(self, message: jmsish.Message) -> jmsish.MessageProducer:
        """Return the producer for a received message. Raise `CommandError` if it has no target that would keep it."""
        if self._target is not None and self._given is None:
            self._given = self._attach(self._target, must_exist=False)
        producer, queue = self._given or self._origin_of(message)
        if self._artemis and queue and not self._artemis.will_select(queue, message, self._source):
            raise CommandError(
                f"the selector of {producer.destination} ({queue.filter}) might discard {_name(message)}; "
                f"move it to another queue with TO and {_select_only(message)}"
            )
        return producer

    def _origin_of(self, message: jmsish.Message) -> _Target:
        letter = read_dead_letter(message, self._source)
        problem = "is unknown; give TO"
        if letter is not None:
            try:
                return self._origins(letter._replace(reason="", topic=letter.topic if self._artemis else None))
            except jmsish.InvalidDestinationError as error:
                problem = f"no longer exists ({error}); give TO"
            except _NoWayBackError as error:
                problem = str(error)
        raise CommandError(
            f"the original queue of {_name(message)} on {self._source} {problem}, and "
            f"{_select_only(message)} to move only this message"
        )

    def _attach_origin(self, letter: DeadLetter) -> _Target:
        if not letter.source.is_topic:
            return self._attach_original_queue(letter)
        try:
            is_queue = self._artemis is not None and "::" in letter.source.name
            return self._attach(letter.source if is_queue else self._find_subscription(letter), must_exist=True)
        except CommandError as error:
            name = letter.subscription or self._source.name.removesuffix(".dead")
            retry_queue = ".".join(filter(None, (letter.client_id, name, "retry")))
            raise _NoWayBackError(
                f"is a subscription to {letter.source}, which cannot be sent to: {error}; give TO, a queue that only "
                f"this subscriber reads, such as {retry_queue!r} with retry='requeue' or a second listener"
            ) from error

    def _attach_original_queue(self, letter: DeadLetter) -> _Target:
        """Attach to a source that is named like a queue. An exchange would drop the letter, or broadcast it."""
        if self._connection.metadata.profile.name == "activemq" and "," in letter.source.name.partition("?")[0]:
            raise _NoWayBackError(
                f"is the composite {letter.source.name!r}, and each of its members would get a copy; "
                "give one of them as TO"
            )
        exchange_prefixes = traits_of(self._connection).exchange_prefixes
        if letter.subscription != "" and not letter.source.name.startswith(exchange_prefixes):
            target = self._attach(letter.source, must_exist=False)
            # Earlier releases did not mark such a letter.
            if not is_exchange(self._connection, target.producer):
                # On Broker-J, a consumer gets the queue of this name, but a send goes to the exchange.
                self._guard.check_receiver(target.producer)
                return target
        raise _NoWayBackError(
            f"is a subscription to the exchange {letter.source.name!r}, which cannot be sent to: it has no name; "
            "give TO, a queue that only this subscriber reads"
        )

    def _find_subscription(self, letter: DeadLetter) -> jmsish.Destination:
        """Return the destination that reaches only the subscription that a worker's dead letter came from."""
        if letter.subscription == "":
            raise CommandError("it has no name")
        subscriptions = self._list_subscriptions(letter)
        if letter.subscription is not None:
            name = ".".join(filter(None, (letter.client_id, letter.subscription)))
            found = [each for each in subscriptions if each[:2] == (name, bool(letter.client_id))]
            if len(found) != 1:
                raise CommandError(f"the topic has {len(found) or 'no'} subscriptions named {name!r}")
            return found[0].target
        # NAME.dead is only the default. The topic's other subscriptions may share it, and TOPIC.dead is also the
        # default of a listener without a subscription.
        name = self._source.name.removesuffix(".dead")
        found = [each for each in subscriptions if name in _possible_names(each)]
        if len(found) == len(subscriptions) == 1 and name != letter.source.name:
            return found[0].target
        if not subscriptions:
            raise CommandError("the topic has no subscriptions")
        choices = " or ".join(repr(str(each.target)) for each in found or subscriptions)
        raise _NoWayBackError(
            f"is a subscription to {letter.source}, but the message does not say which; give TO, probably {choices}"
        )

    def _list_subscriptions(self, letter: DeadLetter) -> list[_Subscription]:
        topic = letter.source.name
        if self._artemis is not None:
            address = (letter.topic if _is_wildcard(topic) else topic) or ""
            if not address:
                raise CommandError("the message does not say which of these topics it was published to")
            # An acceptor's multicastPrefix is no part of the address, unlike any other prefix.
            prefixed = resolve(self._connection, letter.source)
            queues = self._artemis.queues_of(prefixed) or self._artemis.queues_of(topic)
            return [each for queue in queues if (each := _artemis_subscription(queue, address.partition("::")[0]))]
        named, client_id = letter.subscription, letter.client_id
        # RabbitMQ cannot list a topic's queues.
        declared = None if named is None else find_rabbitmq_queues(self._connection, letter.source, named, client_id)
        if named is not None and declared is not None:
            rows = [(queue, named, client_id) for queue in declared]
        elif (listed := self._lookup.subscriptions(topic)) is not None:
            rows = listed
        else:
            raise CommandError("that needs Artemis or the bundled broker, and permission to manage it")
        return [
            _Subscription(".".join(filter(None, (client_id, name))), client_id is not None, jmsish.Queue(queue))
            for queue, name, client_id in rows
        ]

    def _attach(self, target: jmsish.Destination, *, must_exist: bool) -> _Target:
        _, separator, name = target.name.partition("::")
        queue = None
        if self._artemis is not None and separator:
            try:
                queue = self._artemis.find_queue(name)
            except NoAnswerError:
                if must_exist:  # otherwise the user chose this name, and moving to it needs no management
                    raise
            if queue is not None:
                target = (jmsish.Topic if queue.is_multicast else jmsish.Queue)(target.name)
            elif must_exist:
                raise CommandError(f"the queue {name!r} no longer exists")
        with self._lookup.reporting_creation(target):
            producer = self._session.create_producer(target)
        if queue is not None:
            self._guard.check(target, self._artemis)
        elif not separator:
            self._guard.check(target)
        return _Target(producer, queue)


class _NoWayBackError(Exception):
    """Completes the sentence "the original queue of the message ...", and says what to give as TO."""


def _select_only(message: jmsish.Message) -> str:
    """Return the arguments that move only this message. The move has stopped at it, so it is now the first."""
    if message.jms_message_id is None:
        return "-n 1"
    quoted = message.jms_message_id.replace("'", "''")
    return f"--selector \"JMSMessageID = '{quoted}'\""


def _name(message: jmsish.Message) -> str:
    return message.jms_message_id or "a message without an ID"


def _is_wildcard(topic: str) -> bool:
    return not {"*", "#"}.isdisjoint(topic.split("."))


def _possible_names(subscription: _Subscription) -> list[str]:
    """Return what the subscription's own name can be. Both it and the client ID may contain dots."""
    words = subscription.qualified_name.split(".")
    starts = range(1, len(words)) if subscription.has_client_id else (0,)
    return [".".join(words[start:]) for start in starts]


def _artemis_subscription(queue: ArtemisQueue, address: str) -> _Subscription | None:
    """Parse the name of a subscription's queue, ``[CLIENT_ID.]NAME[:shared-volatile][:global]``."""
    scoped_name = queue.name.removesuffix(":global")
    name = scoped_name.removesuffix(":shared-volatile")
    if not queue.is_multicast or (name == scoped_name and not queue.is_durable):
        return None
    return _Subscription(name, scoped_name == queue.name, jmsish.Topic(f"{address}::{queue.name}"))
