"""Judges what has happened to a message before its delivery. This module does no I/O.

A message that kills the process raises no exception. Its only trace is the broker's count of failed deliveries, which
also rises when a connection is lost. Each way in which a delivery can end unfinished counts as follows:

    How the delivery ended                                  Failure  Crash  Return (quorum queues only)
    a clean stop, or the worker gave the message back       no       no     yes
    this listener lost its consumer                         yes      no     yes
    ... after a stall: missed heartbeats during a call      yes      yes    yes
    any other way, such as with another process             yes      yes    yes

    Count, at the default limits          Judgement
    any number of crashes                 one attempt is used; only stalls use one each
    2 crashes                             a suspect: see ``isolation``
    8 crashes, or 30 if they may mislead  a dead letter
    8 stalls, or 8 consumer timeouts      a dead letter
    each failure or return                the listener asks for half as many such messages, starting with 64
    2 returns, in a group or for a list   the listener asks for one such message at a time: see ``returns``
    ... with a max_deliveries above 4     the same after 3 returns
    19 returns                            a dead letter, before the broker deletes it
"""

from __future__ import annotations

import sys
from typing import NamedTuple

from jmsish.app.policy import Progress, RetryPolicy
from jmsish.client.vendors.rabbitmq.returns import MAX_RETURNS

UNLIMITED = sys.maxsize
_SUSPECT_CRASHES = 2  # a single crash is normal after a process was killed for any reason
_LENIENT_MAX_CRASHES = 30
# A loss counts against all that is held, so a bad network could push hundreds of good messages toward a limit.
_MAX_HELD = 64
_FAILURES_FOR_ORDER = 3
_MIN_RETURNS_FOR_ORDER = 2


class Evidence(NamedTuple):
    """What the broker and the listener know about a message's earlier deliveries."""

    failures: int = 0
    """The deliveries that the broker counts as failed."""
    returns: int = 0
    """How often the message has gone back to a quorum queue, for any reason. 0 for other queues."""
    own_losses: int = 0
    """How many consumers this listener has lost while it could have had the message."""
    counts_stops: bool = False
    """Whether ``failures`` may include clean stops."""
    is_younger_than_listener: bool = False
    """Whether the message was sent after this listener first subscribed."""
    is_private: bool = False
    """Whether no other process can have had the message, as for a plain topic subscriber."""
    is_grouped: bool = False
    is_for_lists: bool = False
    """Whether the listener has a ``list_size``."""
    favours_order: bool = False
    """Whether holding fewer messages would reorder them, on a broker that has no delivery limit."""


class History(NamedTuple):
    """The judgement of one delivery. The defaults are those of a first delivery."""

    crashes: int = 0
    """The failed deliveries that the listener cannot explain by its own lost consumers."""
    attempts: int = 0
    """The attempts that count as used."""
    returns: int = 0
    is_suspect: bool = False
    is_near_deletion: bool = False
    """Whether a quorum queue would soon delete the message, because of its delivery limit."""
    max_held: int = UNLIMITED
    """How many such messages the listener may hold at once. The next loss counts against all that it holds."""
    dead_letter_reason: str | None = None
    """Why the message must be dead-lettered without another call of the handler, or None."""


FIRST_DELIVERY = History()


def judge(evidence: Evidence, known: Progress | None, policy: RetryPolicy) -> History:
    """Judge a redelivery. ``known`` is the message's progress, if this listener remembers it."""
    failures = evidence.failures
    returns = evidence.returns
    if known is None:
        known = Progress()
        crashes = max(failures - evidence.own_losses, 0)
        # One attempt tells the handler that it may have run before. More could leave a good message without a retry,
        # because a single outage can pass it through the dead connection of every worker.
        attempts = 0 if evidence.counts_stops else min(crashes, 1)
    else:
        crashes = known.crashes + known.stalls
        attempts = max(known.attempts, known.stalls)  # no sum: a call that stalled and then raised is in both

    # Allow more crashes where the count may be harmless. A message that really kills processes soon reaches a
    # replacement process, which started after the message was sent and so applies the normal limit.
    may_mislead = evidence.counts_stops or evidence.is_younger_than_listener
    max_crashes = _LENIENT_MAX_CRASHES if may_mislead and not policy.has_chosen_limit else policy.max_deliveries
    # No client can see a limit that a server's policy sets, so a ``max_deliveries`` that the application has chosen
    # stands for the queue's limit.
    knows_queue_limit = returns > 0 and policy.has_chosen_limit
    max_returns = count_max_returns(policy)
    is_near_deletion = returns >= max_returns or (knows_queue_limit and failures >= policy.max_deliveries)

    reason = None
    if known.timeouts >= policy.max_deliveries:
        reason = f"handled {known.timeouts} times, but each call outlasted the broker's consumer timeout or lock"
    elif known.stalls >= policy.max_deliveries or (known.stalls and crashes >= max_crashes):
        reason = f"the worker missed its heartbeats in {known.stalls} calls; it may block the event loop or the GIL"
    elif crashes >= max_crashes:
        reason = f"delivered {failures} times without a commit; it may crash the worker"
    elif is_near_deletion:
        reason = f"returned to the queue {returns} times; the broker would soon delete it"

    # A message that has stalled may also have lost deliveries to later stalls, without a call of its own. Those do not
    # bring it nearer to a dead letter, but they count toward isolation, which protects it from further losses.
    suspicion = max(crashes, failures - evidence.own_losses) if known.stalls else crashes
    # With a low ``max_deliveries``, isolation begins earlier, so that the message's last delivery is isolated.
    suspect_threshold = max(min(_SUSPECT_CRASHES, policy.max_deliveries - 1), 1)
    may_crash = suspicion >= suspect_threshold
    # A suspect may be given back to wait for its turn. A message at the broker's limit cannot afford that return.
    is_suspect = may_crash and returns < max_returns and not evidence.is_private

    # Hold fewer messages from the first redelivery on, because a queue's limit may be low, and Artemis can count one
    # loss several times.
    count = max(failures, returns)
    is_unlimited = count == 0 or (evidence.favours_order and count < _FAILURES_FOR_ORDER)
    max_held = UNLIMITED if is_unlimited else max(_MAX_HELD >> (count - 1), 1)
    if (evidence.is_grouped or evidence.is_for_lists) and returns >= count_returns_together(policy):
        # Take the messages singly. A clean stop then returns nothing, so it neither reorders nor counts.
        max_held = 1
    return History(crashes, attempts, returns, is_suspect, is_near_deletion, max_held, reason)


def count_max_returns(policy: RetryPolicy) -> int:
    """Return the number of returns at which a message is dead-lettered, before a quorum queue deletes it."""
    return max(MAX_RETURNS, policy.max_deliveries - 1)


def count_spare_returns(failures: int, returns: int, policy: RetryPolicy) -> int:
    """Return how often a message may still go back to a quorum queue for the sake of order; negative if overdrawn."""
    # A server's policy can set any delivery limit, and no client can see it. A chosen ``max_deliveries`` is just below
    # that limit. Spend half of it on order, and leave the other half for handling the message.
    chosen = (policy.max_deliveries + 1) // 2 if policy.has_chosen_limit else 0
    return min(_FAILURES_FOR_ORDER - failures, max(chosen, _MIN_RETURNS_FOR_ORDER) - returns)


def count_returns_together(policy: RetryPolicy) -> int:
    """Return how often a group's messages may go back together. After that, the listener takes them singly."""
    return count_spare_returns(0, 0, policy)
