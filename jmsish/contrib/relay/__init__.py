"""Internal: the relay, which moves committed rows from the outbox to the broker. ``loop`` has its thread."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Literal, Self, Unpack

from jmsish._api.arguments import Duration, check_integer, to_positive_seconds
from jmsish._util.harness import add_run, harnesses
from jmsish.app.clock import Clock
from jmsish.app.default_url import create_settings, describe_url, require_url
from jmsish.app.relay_health import RelayHealth
from jmsish.app.settings import ConnectKeywords
from jmsish.app.signals import StopSignals
from jmsish.contrib.relay.group_sender import GroupSender
from jmsish.contrib.relay.harness_loop import HarnessRelayLoop
from jmsish.contrib.relay.lease import MAX_LEASE
from jmsish.contrib.relay.loop import RelayLoop, RelaySettings
from jmsish.contrib.relay.sender import OrderedSender, RowSender
from jmsish.contrib.storage import Storage
from jmsish.errors import IllegalStateError

_log = logging.getLogger("jmsish.app")

_SIGNAL_POLL_SECONDS = 0.1
_SENDERS: dict[str, type[RowSender]] = {"all": OrderedSender, "group": GroupSender}


class RelayOptions(ConnectKeywords, total=False):
    """The settings of a :class:`Relay`, with the credentials and options that ``connect`` accepts.

    Attributes:
        order: ``"all"``, the default, sends all rows in one order. With ``"group"``, rows keep their order only within
            one ``JMSXGroupID`` of one destination, and rows without a group have none. A blocked destination then
            holds up only its own rows, and sends are pipelined.
        batch_size: The most rows that are sent together. The default is 500.
        poll_interval: Seconds between queries while the outbox is empty. The default is 0.1. A commit in the relay's
            own process wakes it sooner.
        lease: Seconds after which another relay takes over from one that was killed. The default is 5.
        max_pause: Seconds for which a destination may keep refusing one message before that message is set aside. The
            default is one hour; None has no limit.
        timeout: Seconds allowed for connecting, sending, committing, each database call and ``stop``. The default is
            10.
    """

    order: Literal["all", "group"]
    batch_size: int
    poll_interval: Duration
    lease: Duration
    max_pause: Duration | None
    timeout: Duration


class Relay:
    """Sends the committed rows of an outbox, in a thread of its own. Create one with the outbox's ``relay`` method.

    Call ``run``, or use the relay in ``with`` or ``async with`` to run it in the background. It waits for a broker or
    database that is down. Several relays may run for one outbox; one of them sends, and the others stand by.
    """

    def __init__(self, open_storage: Callable[[], Storage], url: str | None, **options: Unpack[RelayOptions]) -> None:
        order = options.pop("order", "all")
        if not isinstance(order, str) or order not in _SENDERS:
            raise ValueError(f"order must be 'all' or 'group', not {order!r}")
        batch_size = check_integer(options.pop("batch_size", 500), "batch_size", 1, 10_000)
        poll_interval = to_positive_seconds(options.pop("poll_interval", 0.1), "poll_interval")
        lease = to_positive_seconds(options.pop("lease", 5.0), "lease")
        if lease > MAX_LEASE:
            raise ValueError(f"lease must be at most {MAX_LEASE:g} seconds, not {lease:g}")
        pause = options.pop("max_pause", 3600.0)
        max_pause = None if pause is None else to_positive_seconds(pause, "max_pause")
        connection = create_settings(url, to_positive_seconds(options.pop("timeout", 10.0), "timeout"), options)
        self._settings = RelaySettings(connection, _SENDERS[order], batch_size, poll_interval, lease, max_pause)
        self._open_storage = open_storage
        self._loop: RelayLoop | None = None

    @property
    def _client_id(self) -> str | None:
        target = self._settings.connection.target
        return target.client_id or target.alternatives[0].client_id

    @property
    def health(self) -> RelayHealth:
        """The relay's current state and counters. Reading it never blocks, and is safe from any thread."""
        if (loop := self._loop) is None:
            return RelayHealth(False, False, 0, 0, None, 0, "not running", outbox=self._open_storage().name)
        return loop.read_health()

    def run(self) -> None:
        """Run until SIGTERM, SIGINT or ``stop``. Signals are handled only if this is called in the main thread.

        Raises:
            JMSError: The relay cannot start; see ``start``.
        """
        with StopSignals() as signals:
            loop = self._launch()
            try:
                while not signals.received and not loop.stopping.is_set():
                    time.sleep(_SIGNAL_POLL_SECONDS)
            finally:
                self.stop()

    def start(self) -> None:
        """Start in the background. Return after the first attempt to reach the database and the broker.

        Raises:
            IllegalStateError: The relay is already running, or the tables are missing or have a newer format.
            JMSSecurityError: The broker refused the credentials.
            ValueError: No URL was given, and ``JMSISH_URL`` is not set or is invalid.
        """
        self._wait_until_started(self._launch())

    def _wait_until_started(self, loop: RelayLoop) -> None:
        try:
            loop.wait_until_started()
        except BaseException:
            loop.request_stop()
            raise
        if loop.stopping.is_set():
            self._stop(loop)

    def stop(self) -> None:
        """Finish the current batch, hand over the lease and disconnect. Rows that still wait stay in the outbox.

        This returns within ``timeout``. Rows that the broker has not confirmed, or the database has not deleted, by
        then are sent again by the next relay. If an error has already stopped the relay, it is raised here.
        """
        if self._loop is not None:
            self._stop(self._loop)

    def _stop(self, loop: RelayLoop) -> None:
        loop.request_stop()
        timeout = self._settings.connection.timeout
        loop.task.join(timeout)
        if not loop.task.done():
            _log.warning("the outbox relay did not stop within %g s: leaving it to end in the background", timeout)
            loop.is_abandoned = True
        error, loop.error = loop.error, None
        if error is not None:
            raise error

    @property
    def _is_running(self) -> bool:
        return self._loop is not None and not (self._loop.task.done() or self._loop.is_abandoned)

    def _launch(self) -> RelayLoop:
        if self._is_running:
            raise IllegalStateError("the relay is already running")
        self._settings = replace(self._settings, connection=require_url(self._settings.connection))
        peer = self._settings.connection.target.alternatives[0].peer
        harness = harnesses.get(peer)
        if harness is None:
            self._loop = RelayLoop(self._open_storage, self._settings, Clock())
        else:
            self._loop = HarnessRelayLoop(self._open_storage, self._settings, harness)
        add_run(self._loop, "relay", peer)
        return self._loop

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        loop = self._launch()
        try:
            await asyncio.to_thread(self._wait_until_started, loop)
        except asyncio.CancelledError:
            with suppress(Exception):  # the cancellation takes precedence
                await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        if self._loop is not None:
            self._loop.request_stop()  # even if this task is cancelled before the thread starts
        await asyncio.to_thread(self.stop)

    def __repr__(self) -> str:
        return f"<Relay to {describe_url(self._settings.connection)}>"
