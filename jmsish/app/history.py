"""Judges what has happened to a message before its delivery. This module does no I/O.

A message that kills the process raises no exception. Its only trace is the broker's count of failed deliveries, which
also rises when a connection is lost. Each way in which a delivery can end unfinished counts as follows:

    How the delivery ended                                  Failure  Crash  Return (quorum queues only)
    a clean stop, or the worker gave the message back       no       no     yes
    this listener lost its consumer                         yes      no     yes
    ... after a stall: missed heartbeats during a call      yes      yes    yes
    any other way, such as with another process             yes      yes    yes

    Count, at the default limits          Judgement
    each crash                            uses an attempt
    2 crashes                             a suspect, to be handled alone: see ``isolation``
    8 crashes, or 30 if in doubt          a dead letter
    8 stalls, or 8 consumer timeouts      a dead letter
    4 failures, or 11 returns             the listener holds 64 such messages, and then 16, 4 and 1
    19 returns                            a dead letter, before the broker deletes it
"""

from __future__ import annotations

import sys
from typing import NamedTuple

from jmsish.app.policy import Progress, RetryPolicy
from jmsish.client.vendors.rabbitmq.returns import MAX_RETURNS

UNLIMITED = sys.maxsize
_SUSPECT_CRASHES = 2  # one is normal after a process was killed for any reason
_DOUBTFUL_MAX_CRASHES = 30
_MAX_HELD = (64, 16, 4, 1)
_RETURNS_MARGIN = 8  # the messages that are no longer held then have some returns left


class Evidence(NamedTuple):
    """What the broker and the listener know about a message's earlier deliveries."""

    failures: int = 0
    """The deliveries that the broker counts as failed."""
    returns: int = 0
    """How often it has gone back, for any reason, to a quorum queue. 0 for other queues."""
    own_losses: int = 0
    """The consumers that this listener has lost while it could have had the message."""
    counts_stops: bool = False
    """Whether ``failures`` may include clean stops."""
    is_younger_than_listener: bool = False
    is_private: bool = False
    """Whether no other process can have had it, as for a plain topic subscriber."""


class History(NamedTuple):
    """The judgement of one delivery. The defaults are those of a first delivery."""

    crashes: int = 0
    attempts: int = 0
    returns: int = 0
    is_suspect: bool = False
    may_await_turn: bool = False
    """Whether a suspect would lose its place if given back, and can afford to be blamed for another's crash."""
    is_near_deletion: bool = False
    max_held: int = UNLIMITED
    """How many such messages the listener may hold at once, since the next loss counts against them all."""
    dead_letter_reason: str | None = None
    """Why the handler must not see the message again."""


FIRST_DELIVERY = History()


def judge(evidence: Evidence, known: Progress | None, policy: RetryPolicy) -> History:
    """Judge a redelivery. ``known`` is the message's progress, if this listener remembers it."""
    failures = evidence.failures
    returns = evidence.returns
    if known is None:
        known = Progress()
        crashes = max(failures - evidence.own_losses, 0)
        attempts = 0 if evidence.counts_stops else crashes
    else:
        crashes = known.crashes + known.stalls
        attempts = max(known.attempts, known.stalls)  # a call that stalled and raised has used its attempt already

    # A message that does kill processes soon meets a replacement, which is younger than it and has no such doubt.
    is_doubtful = evidence.counts_stops or evidence.is_younger_than_listener
    max_crashes = _DOUBTFUL_MAX_CRASHES if is_doubtful and not policy.has_chosen_limit else policy.max_deliveries
    # No client can see a quorum queue's limit, so a max_deliveries that the application has chosen stands for it.
    knows_queue_limit = returns > 0 and policy.has_chosen_limit
    max_returns = max(MAX_RETURNS, policy.max_deliveries - 1)
    is_near_deletion = returns >= max_returns or (knows_queue_limit and failures >= policy.max_deliveries)

    reason = None
    if known.timeouts >= policy.max_deliveries:
        reason = f"handled {known.timeouts} times, but each call outlasted the broker's consumer timeout"
    elif known.stalls >= policy.max_deliveries or (known.stalls and crashes >= max_crashes):
        reason = f"the worker missed its heartbeats in {known.stalls} calls; it may block the event loop or the GIL"
    elif crashes >= max_crashes:
        reason = f"delivered {failures} times without a commit; it may crash the worker"
    elif is_near_deletion:
        reason = f"returned to the queue {returns} times; the broker would soon delete it"

    may_crash = crashes >= max(min(_SUSPECT_CRASHES, policy.max_deliveries - 1), 1)
    # At the broker's limit it cannot be given back, so it does not wait for other suspects.
    is_suspect = may_crash and returns < max_returns and not evidence.is_private
    may_await_turn = returns > 0 and crashes < policy.max_deliveries // 2

    # Holding only a part of a group can reorder it, so that is put off until a limit is near.
    near = max(policy.max_deliveries - len(_MAX_HELD), 1)
    step = max((returns if knows_queue_limit else failures) - near, returns - (max_returns - _RETURNS_MARGIN))
    max_held = UNLIMITED if step < 0 else _MAX_HELD[min(step, len(_MAX_HELD) - 1)]
    return History(crashes, attempts, returns, is_suspect, may_await_turn, is_near_deletion, max_held, reason)
