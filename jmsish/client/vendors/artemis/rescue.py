"""Keeps a stranded message from waiting for ever on a link that the application no longer reads.

Equal consumers have one link, so this concerns only siblings with another selector or priority. It restores no order.

A fetch from an idle link can take a new message instead, whose release a redelivery delay would follow, or whose group
Artemis would tie to that link. So a timer fetches, in the background, and only if all of this holds:

    a sibling is waiting for a message, or has polled in vain
    it selects all that the idle link does, unless that link's consumer has closed
    for half a second, the session has received nothing from the queue, and has not read the idle link
    a browser finds the queue empty
    the session has met no message group on the queue
"""

from __future__ import annotations

from dataclasses import dataclass

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.requeue import run_unattended
from jmsish.client.session import ClientSession
from jmsish.client.vendors.artemis.peek import peek_first
from jmsish.client.vendors.artemis.spare import SpareLinks
from jmsish.client.vendors.artemis.stranding import fetch_until
from jmsish.engine.link import ReceiverLink

# These are chosen, not measured. Shorter times free a message sooner, but meet a new one more often.
_QUIET_SECONDS = 0.5
_INTERVAL_GROWTH = 4
"""A fetch can strand a message in turn, so it is repeated. Growing intervals keep the number of fetches small."""


@dataclass(slots=True)
class _Timer:
    """Runs from when a link was last read."""

    used_credit: int
    """The link's delivery count, which every transfer and every empty drain advances."""
    arrivals: object = None
    polls: object = None
    due: float = 0.0
    interval: float = _QUIET_SECONDS

    def postpone(self, idle: ClientConsumer, seconds: float) -> None:
        self.arrivals = _read_arrivals(idle)
        self.polls = _read_polls(idle)
        self.due = max(self.due, idle.session.connection.now + seconds)


class Rescue:
    """The timers of one session's links."""

    def __init__(self, session: ClientSession, spares: SpareLinks) -> None:
        self._session = session
        self._spares = spares
        self._timers: dict[ReceiverLink, _Timer] = {}

    def on_tick(self) -> None:
        session, earlier = self._session, self._timers
        self._timers = {}
        for idle in [each for each in session.links if isinstance(each, ClientConsumer) and self._is_idle(each)]:
            assert idle.link is not None
            timer = earlier.get(idle.link)
            if timer is None or timer.used_credit != idle.link.delivery_count:
                timer = _Timer(idle.link.delivery_count)
            self._timers[idle.link] = timer
            if timer.arrivals != _read_arrivals(idle):
                timer.postpone(idle, _QUIET_SECONDS)
            elif session.connection.now >= timer.due and _is_wanted(idle, timer):
                timer.postpone(idle, timer.interval)
                timer.interval *= _INTERVAL_GROWTH
                session.connection.run_in_background(self._look(idle, timer))

    def _is_idle(self, consumer: ClientConsumer) -> bool:
        link, session = consumer.link, self._session
        if link is None or not (link.attached and link.remote_attached) or consumer.holder is not None:
            return False
        if not (session.is_active and session.connection.started):
            return False
        lacks_credit = not link.credit or consumer in session.unattended_drains
        return lacks_credit and bool(_list_readers(consumer)) and not self._spares.has_met_group(consumer)

    def _look(self, idle: ClientConsumer, timer: _Timer) -> Procedure[None]:
        session, connection = self._session, self._session.connection
        first = yield from peek_first(idle, connection.request_deadline)
        if idle.destination in connection.unbrowsable:
            text = "a message on %s can stay with a session's idle or closed consumer: grant the permission 'browse'"
            connection.notifier.warn_once(text, idle.destination)
        is_quiet = first == [] and timer.arrivals == _read_arrivals(idle)
        # A link that a call is draining may be about to return its messages.
        is_busy = any(each.drain.precedes_requeue or each.buffer for each in (idle, *session.siblings.of(idle)))
        if is_quiet and self._is_idle(idle) and not (is_busy or idle.drain.withholds_credit):
            idle.drain.withhold_credit()
            idle.drain.announce_requeue()
            run_unattended(session, [idle], self._fetch(idle, timer))

    def _fetch(self, idle: ClientConsumer, timer: _Timer) -> Procedure[None]:
        try:
            limit = idle.credit.max_prefetched or 1
            yield from fetch_until(idle, lambda: False, limit, self._session.connection.request_deadline)
        finally:
            if idle.buffer:  # More may be stranded, so the link gets a new timer.
                self._session.deliveries.return_to_broker([idle])
            elif idle.link is not None:
                timer.used_credit = idle.link.delivery_count


def _list_readers(idle: ClientConsumer) -> list[ClientConsumer]:
    """Return the siblings that select every message of an idle link, or all if nobody will read that link again."""
    return [each for each in idle.session.siblings.of(idle) if idle.closed or each.selector in (None, idle.selector)]


def _read_arrivals(idle: ClientConsumer) -> object:
    return [each.delivered_count + len(each.buffer) for each in _list_readers(idle)]


def _read_polls(idle: ClientConsumer) -> object:
    return [each.link.empty_drain for each in _list_readers(idle) if each.link is not None]


def _is_wanted(idle: ClientConsumer, timer: _Timer) -> bool:
    """Return whether a reader is waiting, or has polled in vain."""
    return any(each.may_hold_unread for each in _list_readers(idle)) or _read_polls(idle) != timer.polls
