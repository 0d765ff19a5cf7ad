"""Connects a move's source to its target, in transactions if they are on one broker that has them."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import jmsish
from jmsish.cli.connection import (
    connect,
    connection_options,
    credentials,
    parse_target,
    requested_target,
    url_with_options,
)
from jmsish.cli.dead_letters import read_first_route
from jmsish.cli.errors import CommandError
from jmsish.cli.move.client import traits_of
from jmsish.cli.move.guard import TargetGuard
from jmsish.cli.move.remainder import describe_remainder
from jmsish.cli.move.source import UNFILTERED, MoveConsumer, MoveFilter, send_options
from jmsish.cli.move.targets import MoveTargets
from jmsish.cli.move.window import SendWindow
from jmsish.cli.output import print_error
from jmsish.cli.parsing import parse_destination
from jmsish.cli.queue_lookup import QueueLookup
from jmsish.cli.queue_scan import needs_scan, scan_queue
from jmsish.client.traits import Traits

DEFAULT_TIMEOUT = 30.0


def send_timeout(arguments: argparse.Namespace, url: str, options: dict[str, Any]) -> float:
    """Return --timeout, else the URL's send timeout, else the default.

    There is always a timeout, because a send to a full target would otherwise block for ever.
    """
    configured = parse_target(url, options).options.send_timeout
    return float(arguments.timeout or configured or DEFAULT_TIMEOUT)


@contextmanager
def filtering(
    arguments: argparse.Namespace, inbound: jmsish.Connection, outbound: jmsish.Connection, source: jmsish.Queue
) -> Iterator[MoveFilter]:
    """Provide the filter of one move, and report afterwards what it has left. The first stop signal waits for that."""
    moves_expired = not requested_target(arguments).options.local_message_expiry
    default_target = None if arguments.to_url is None else source
    target = default_target if arguments.target is None else parse_destination(arguments.target)
    move_filter = MoveFilter(inbound, outbound, source, target, moves_expired)
    # A signal that ended the move at once could leave the messages in hand in both queues.
    with move_filter.signals:
        yield move_filter
    if move_filter.signals.received:
        raise KeyboardInterrupt
    move_filter.report_expired()


def is_unused_dead_letter_queue(connection: jmsish.Connection, source: jmsish.Queue) -> bool:
    """Return whether the source is a dead-letter queue that does not exist yet. Any other missing queue is an error."""
    lookup = QueueLookup(connection)
    if lookup.exists(source.name) is not False:
        return False
    if not lookup.is_dead_letter_queue(source.name):
        raise lookup.missing_error(source.name)
    if hint := lookup.suggest(source.name):
        print_error(f"the queue {source.name!r} does not exist yet; {hint}")
    return True


def list_remarks(
    connection: jmsish.Connection, move_filter: MoveFilter, arguments: argparse.Namespace, moved: Counter[str]
) -> list[str]:
    """Return what to say about the messages that a move has left, unless it has stopped at --count."""
    return [] if moved.total() == arguments.count else describe_remainder(connection, move_filter, arguments.selector)


def move_between_brokers(
    arguments: argparse.Namespace, source: jmsish.Queue, target: jmsish.Destination, moved: Counter[str]
) -> list[str]:
    """Move the messages to --to-url, and return the remarks on those that are left."""
    url, options = url_with_options(arguments.to_url, arguments.to_option), credentials(arguments, "to_")
    timeout = send_timeout(arguments, url, options)
    with jmsish.connect(url, send_timeout=timeout, **options) as outbound, connect(arguments, **UNFILTERED) as inbound:
        if is_unused_dead_letter_queue(inbound, source):
            return []
        guard = TargetGuard(outbound, parse_target(url, options), arguments.allow_discard)
        move_filter = forward(inbound, outbound, source, target, guard, arguments, timeout, moved)
        return list_remarks(inbound, move_filter, arguments, moved)


def forward(
    inbound: jmsish.Connection,
    outbound: jmsish.Connection,
    source: jmsish.Queue,
    target: jmsish.Destination,
    guard: TargetGuard,
    arguments: argparse.Namespace,
    timeout: float,
    moved: Counter[str],
) -> MoveFilter:
    """Move messages without a transaction, each after the target has accepted its copy. Return the move's filter."""
    with QueueLookup(outbound).reporting_creation(target):
        producer = outbound.create_session().create_producer(guard.require_receiver(target))
    guard.check(target)
    guard.check_receiver(producer)
    if needs_scan(inbound) and (arguments.selector or "").strip():
        return forward_by_scan(inbound, outbound, source, lambda message: producer, arguments, timeout, moved)
    session = inbound.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
    with (
        filtering(arguments, inbound, outbound, source) as move_filter,
        MoveConsumer(session, move_filter, arguments.selector) as consumer,
        SendWindow(arguments.window, timeout, move_filter, consumer.acknowledge, moved) as window,
    ):
        while window.count != arguments.count:
            if arguments.count is not None:
                consumer.limit_prefetch(arguments.count - window.count)
            if (message := consumer.receive()) is not None:
                window.add(producer, move_filter.copy(message), consumer.latest)
            elif window.is_empty:
                break
            else:
                # A broker may deliver no more until it has the acknowledgements.
                window.drain()
    if move_filter.is_circular:
        raise CommandError(f"moved messages are returning to {source}; is the target the same queue?")
    session.close()  # the user may be allowed only one, which `list_remarks` needs
    return move_filter


def forward_by_scan(
    inbound: jmsish.Connection,
    outbound: jmsish.Connection,
    source: jmsish.Queue,
    producer_for: Callable[[jmsish.Message], jmsish.MessageProducer],
    arguments: argparse.Namespace,
    timeout: float,
    moved: Counter[str],
) -> MoveFilter:
    """Move messages as `forward` does, but select them in the client."""
    with (
        filtering(arguments, inbound, outbound, source) as move_filter,
        scan_queue(inbound, source, arguments.selector, arguments.count) as scan,
        SendWindow(arguments.window, timeout, move_filter, scan.remove, moved) as window,
    ):
        for message in scan:
            if not move_filter.admit(message):
                # A copy's priority has put it ahead of a message that was there at the start.
                if move_filter.has_moved(message):
                    scan.extend()
                continue
            producer = producer_for(message)
            outgoing = move_filter.copy(message)
            if arguments.target is None:
                outgoing.properties.update(read_first_route(message))
            window.add(producer, outgoing, scan.latest)
            if window.count == arguments.count:
                break
    if scan.malformed and not arguments.selector:
        raise CommandError(f"{scan.malformed} message(s) remain on {source}, because they are malformed")
    return move_filter


def move_within_broker(
    arguments: argparse.Namespace, source: jmsish.Queue, target: jmsish.Destination | None, moved: Counter[str]
) -> list[str]:
    """Move the messages, in transactions if the broker has them, and return the remarks on those that are left."""
    url = url_with_options(arguments.url, arguments.option)
    options = connection_options(arguments)
    timeout = send_timeout(arguments, url, options)
    with connect(arguments, send_timeout=timeout, **UNFILTERED) as connection:
        if is_unused_dead_letter_queue(connection, source):
            return []
        guard = TargetGuard(connection, parse_target(url, options), arguments.allow_discard)
        try:
            session = connection.create_session(transacted=True)
        except jmsish.UnsupportedFeatureError as error:
            if target is None and not needs_scan(connection):
                raise CommandError("this broker has no transactions; give TO to move without them") from error
            print_error("this broker has no transactions; if the move is killed, some messages may be duplicated")
            if target is not None:
                move_filter = forward(connection, connection, source, target, guard, arguments, timeout, moved)
            else:
                origin_of = MoveTargets(connection, connection.create_session(), source, None, guard).producer_for
                move_filter = forward_by_scan(connection, connection, source, origin_of, arguments, timeout, moved)
        else:
            if arguments.window is not None:
                print_error("--window has no effect, because this move uses transactions; --batch sets their size")
            # Attach to the target before the source, so that a missing or forbidden target is detected before any
            # message is fetched and uses up a delivery attempt.
            targets = MoveTargets(connection, session, source, target, guard)
            with filtering(arguments, connection, connection, source) as move_filter:
                TransactedMove(session, traits_of(connection), move_filter, targets, arguments).run(moved)
            session.close()  # as in `forward`
        return list_remarks(connection, move_filter, arguments, moved)


class TransactedMove:
    """Moves messages within one broker, one transaction per batch."""

    def __init__(
        self,
        session: jmsish.Session,
        traits: Traits,
        move_filter: MoveFilter,
        targets: MoveTargets,
        arguments: argparse.Namespace,
    ) -> None:
        self._session = session
        self._filter = move_filter
        self._targets = targets
        self._limit: int | None = arguments.count
        self._batch_size = min(arguments.batch, self._limit or arguments.batch)
        if (most := traits.max_transaction_messages) is not None:
            self._batch_size = min(self._batch_size, most // 2)  # Each message is both received and sent.
        self._consumer = MoveConsumer(session, move_filter, arguments.selector, self._batch_size)
        self._error: CommandError | None = None
        """Why a message cannot be moved. `run` raises it after committing the messages ahead of that one."""

    def run(self, moved: Counter[str]) -> None:
        """Move the messages, counting those that were committed in ``moved``."""
        more = True
        with self._consumer:
            while more and moved.total() != self._limit:
                size = self._batch_size if self._limit is None else min(self._batch_size, self._limit - moved.total())
                batch, more = self._move_batch(size)
                self._session.commit()
                moved.update(batch)
        if self._error is not None:
            raise self._error

    def _move_batch(self, size: int) -> tuple[Counter[str], bool]:
        """Receive and send up to ``size`` messages. Return the count per target, and whether to continue."""
        batch: Counter[str] = Counter()
        for _ in range(size):
            message = self._consumer.receive()
            if message is None:
                # A broker may deliver no more until it has the commit.
                return batch, bool(batch)
            try:
                outgoing = self._filter.copy(message)
                producer = self._targets.producer_for(message)
            except CommandError as error:
                self._error = error
                return batch, False
            if not self._consumer.accept():  # the commit says why
                break
            producer.send(outgoing, **send_options(outgoing))
            self._filter.record_sent(outgoing)
            batch[str(producer.destination)] += 1
        return batch, True
