"""The options that the worker commands share, and the choice between this process and supervised ones."""

from __future__ import annotations

import argparse
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from jmsish.app.default_url import require_url
from jmsish.app.signals import STOP_SIGNALS, emulate_default_actions, find_signals
from jmsish.cli.http import add_http_argument, serve_http
from jmsish.cli.output import log_unless_handled
from jmsish.cli.parsing import positive_int
from jmsish.cli.workers.selection import check_divisible, list_destinations, select_listeners
from jmsish.cli.workers.service import AsyncService, Loader, Service

_log = logging.getLogger("jmsish.app")

# The supervisor does not connect, so it knows neither the broker nor whether a queue has an exclusive consumer.
_ORDER_WARNING = (
    "%d processes divide the messages of %s between them, so their order is lost; only the bundled broker always keeps "
    "that of a message group (JMSXGroupID); to keep it elsewhere, declare the queue with exclusive_consumer=True, "
    "which gives one process all its messages"
)


def add_worker_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--processes",
        metavar="N",
        type=positive_int,
        help="run N processes, and replace one that dies or is stuck; above 1, messages lose their order unless the "
        "queue is declared with exclusive_consumer=True, and only the bundled broker always keeps that of a group",
    )
    parser.add_argument(
        "--only",
        metavar="DESTINATION",
        action="append",
        help="run only the listeners on this queue or topic://NAME; can be repeated",
    )
    add_http_argument(parser)


def run_service(
    load: Loader, processes: int | None, only: Sequence[str] | None, http: str | None, log_level: str | None = None
) -> None:
    """Run what ``load`` returns until a stop signal. Without ``processes``, run it in this process."""
    emulate_default_actions(STOP_SIGNALS + find_signals("SIGHUP"))  # for a signal during the import
    load = partial(_load_selection, load, only, processes)
    service = load()  # a supervisor loads it too, but does not run an async factory
    if processes is None:
        service.run(partial(_host, http))
        return
    from jmsish.cli.workers.supervisor import supervise  # loads multiprocessing

    with log_unless_handled():
        destinations = list_destinations(service.main) if isinstance(service, Service) else ["each queue"]
        if processes > 1 and destinations:
            _log.warning(_ORDER_WARNING, processes, ", ".join(map(str, destinations)))
        supervise(load, processes, http, log_level)


@contextmanager
def _host(http: str | None, service: Service) -> Iterator[bool]:
    with log_unless_handled(), serve_http(http, *([] if http is None else service.list_monitored())):
        yield True


def _load_selection(load: Loader, only: Sequence[str] | None, processes: int | None) -> Service | AsyncService:
    return load().prepare(partial(_select, only, processes))


def _select(only: Sequence[str] | None, processes: int | None, service: Service) -> None:
    if only:
        select_listeners(service.require_worker("--only"), only)
    if processes is not None:
        worker = service.require_worker("--processes")
        worker._settings = require_url(worker._settings)
        if processes > 1:
            check_divisible(worker, service.relays)
            worker._has_peers = True  # it recognises a stream only when it attaches
