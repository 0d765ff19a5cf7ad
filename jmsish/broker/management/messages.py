"""The management operations on a queue's messages: PURGE, and BROWSE for those that a browser's link cannot see."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from jmsish.broker.common.annotations import for_delivery
from jmsish.broker.common.selectors import parse_selector
from jmsish.broker.management.authorization import check_browse
from jmsish.broker.management.request import BAD_REQUEST, NOT_FOUND, OK, ManagementError, RequestContext, Response
from jmsish.broker.management.scan import Candidate, Scan, Slot, delayed, in_slots
from jmsish.broker.queues.queue import Queue
lazy from jmsish.broker.management.bindings import ResponseOrFuture

AVAILABLE, DELAYED, ACQUIRED = "available", "delayed", "acquired"

MAX_PAGE_MESSAGES: Final = 10_000
MAX_PAGE_BYTES: Final = 4 << 20
"""A BROWSE response ends with the message that takes it past this size."""


def purge(context: RequestContext) -> ResponseOrFuture:
    """Handle PURGE: remove the available or the delayed messages, or those of them that match ``selector``."""
    context.check_arguments("state", "selector")
    queue, state = _find_queue(context), _read_state(context, AVAILABLE, DELAYED)
    text = context.text("selector")
    selector = parse_selector(text)
    if selector is None and text is not None:
        raise ManagementError(BAD_REQUEST, "the selector is empty: omit it to purge every message")

    def respond(count: int) -> Response:
        queue.definition_changed()  # with a store, makes the response wait for the sync
        return Response(OK, "OK", {"purged": count})

    if selector is None:
        return respond(queue.purge() if state == AVAILABLE else queue.purge_delayed())
    numbers: set[int] = set()
    removed = 0

    def mark(candidate: Candidate[tuple[float, int]]) -> bool:
        numbers.add(candidate.place[1])  # removed together, because that rebuilds the schedule
        return True

    def remove(candidate: Candidate[Slot]) -> bool:
        nonlocal removed
        block, index = candidate.place
        if block.flags[index]:  # otherwise, a consumer has taken it since it was read
            queue.archive(queue.take_at(block.level, block, index))
            removed += 1
        return True

    if state == DELAYED:
        return Scan(
            context, queue, delayed(queue), selector, mark, lambda: respond(queue.purge_delayed(numbers))
        ).start()
    return Scan(context, queue, in_slots(queue, acquired=False), selector, remove, lambda: respond(removed)).start()


def browse(context: RequestContext) -> ResponseOrFuture:
    """Handle BROWSE: return one page of the delayed or the acquired messages, encoded.

    ``next`` is null on the last page. Otherwise, a request that passes it as ``after`` gets the following page.
    """
    context.check_arguments("state", "selector", "count", "after")
    queue, state = _find_queue(context), _read_state(context, DELAYED, ACQUIRED)
    check_browse(context.connection, queue)
    selector, after = parse_selector(context.text("selector")), _read_after(context)
    limit = min(context.positive_int("count") or MAX_PAGE_MESSAGES, MAX_PAGE_MESSAGES)
    page: dict[str, Any] = {"messages": [], "next": None}
    size = 0

    def add(candidate: Candidate[tuple[float, ...]]) -> bool:
        nonlocal size
        payload, history = candidate.payload, candidate.history
        if history is not None:
            payload = for_delivery(payload, history.count, history.expires, queue.host.now())
        page["messages"].append(payload)
        size += len(payload)
        if len(page["messages"]) == limit or size >= MAX_PAGE_BYTES:
            page["next"] = " ".join(map(repr, candidate.place))
        return page["next"] is None

    candidates = (each if each and each.place > after else None for each in _in_order(queue, state))
    return Scan(context, queue, candidates, selector, add, lambda: Response(OK, "OK", page)).start()


def _in_order(queue: Queue, state: str) -> Iterator[Candidate[Any] | None]:
    """Yield the messages in a state. Each place is a tuple of numbers, and they increase."""
    if state == DELAYED:
        yield from delayed(queue)
        return
    for candidate in in_slots(queue, acquired=True):
        if candidate is None:
            yield None
        else:
            block, index = candidate.place
            yield Candidate((-block.level.priority, block.number, index), candidate.payload, candidate.history)


def _find_queue(context: RequestContext) -> Queue:
    queue = context.broker.nodes.queues.get(context.name)
    if queue is None:
        raise ManagementError(NOT_FOUND, f"there is no queue {context.name!r}")
    return queue


def _read_state(context: RequestContext, default: str, other: str) -> str:
    state = context.text("state")
    if state not in (None, default, other):
        raise ManagementError(BAD_REQUEST, f"state must be {default!r} or {other!r}, not {state!r}")
    return state or default


def _read_after(context: RequestContext) -> tuple[float, ...]:
    text = context.text("after") or ""
    try:
        # A float would round the block numbers of the Artemis emulation, so that pages would repeat without end.
        return tuple(int(word) if word.isdigit() else float(word) for word in text.split())
    except ValueError:
        raise ManagementError(BAD_REQUEST, f"after must be the 'next' of an earlier response, not {text!r}") from None
