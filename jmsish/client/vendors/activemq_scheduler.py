"""Lets ActiveMQ Classic delay a message that it has delayed before.

Classic's scheduler adds a job ID to each message that it releases, and lets any message with a job ID pass at once.
With the default transformer, a consumer gets the old schedule without that ID.

A forwarded message inherits neither. This covers an application that copies them all into a new message.
"""

from __future__ import annotations

from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.codec.message.instructions import SCHEDULED_JOB_ID, is_instruction
from jmsish.message import Message

# Without the job ID, these would apply again, and replace the new delay or repeat the message.
_SCHEDULE = ("x-opt-delivery-delay", "x-opt-delivery-period", "x-opt-delivery-repeat", "x-opt-delivery-cron")


def remove_schedule(message: Message) -> Message:
    """Return a copy without the schedule that Classic has already applied, or the message itself if it has none."""
    has_job_id = is_instruction(SCHEDULED_JOB_ID, message._properties.get(SCHEDULED_JOB_ID))
    if not has_job_id and message.annotations.keys().isdisjoint(_SCHEDULE):
        return message
    clone = copy_for_forwarding(message, _SCHEDULE)
    if has_job_id:
        clone.properties.pop(SCHEDULED_JOB_ID, None)
    return clone
