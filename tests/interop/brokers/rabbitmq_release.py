"""How the tested release of RabbitMQ 4 differs from the others. Tests ask here, and compare no version themselves."""

from contextlib import nullcontext

from tests.interop import fetch
from tests.support.rabbitmq_4_3 import scripted_4_3

_VERSION = tuple(int(number) for number in fetch.RABBITMQ.split(".")[:3])
_IS_4_3 = _VERSION >= (4, 3)
_IS_4_4 = _VERSION >= (4, 4)
_IS_4_3_8_OR_4_4_1 = _VERSION >= (4, 4, 1) or (4, 3, 8) <= _VERSION < (4, 4)

COUNTS_CLEAN_RETURNS = not _IS_4_3
"""Whether a release counts toward a quorum queue's delivery limit."""
LIMITS_BROUGHT_COUNTS = _IS_4_3
"""Whether that limit includes the failures that a dead letter has had in its previous queue."""
CLASSIC_QUEUES_COUNT = _IS_4_3
"""Whether a classic queue counts failed deliveries, and one for each message after an unclean restart."""
HAS_CONSUMER_TIMEOUT = _IS_4_3
"""Whether a quorum queue takes a message back from an AMQP 1.0 consumer."""
LOST_NODE_SECONDS = 60 if _IS_4_3 else 0
"""How long a quorum queue withholds the unacknowledged messages of a consumer whose node has failed."""
HAS_STRICT_PRIORITIES = _IS_4_3
TAKES_VERSION_1_ADDRESSES = not _IS_4_3
PURGES_HELD_LETTERS = _IS_4_3
"""Whether a purge removes the at-least-once dead letters that have not reached a target yet."""
FULL_QUEUE_CONDITION = "amqp:resource-limit-exceeded" if _IS_4_3 else None
HAS_DELAYED_RETRY = _IS_4_3
CHECKS_ALTERNATES = _VERSION >= (4, 3, 5)
"""Whether declaring an exchange with an alternate needs the permissions to bind the two."""
HIDES_QUEUES = _VERSION >= (4, 3, 1) or (4, 2, 7) <= _VERSION < (4, 3)
"""Whether looking up a queue needs some permission on it."""
HIDES_BINDINGS = _VERSION >= (4, 3, 3) or (4, 2, 9) <= _VERSION < (4, 3)
"""Whether looking up a binding needs the permissions to create it."""
HONOURS_DELIVERY_TIME = _IS_4_4
"""Whether a quorum queue holds a message back until its `x-opt-delivery-time`."""
NEWER_CAPABILITIES = {"DELAYED_DELIVERY", "SHARED-SUBS"} if _IS_4_4 else set()
"""What the open frame offers beyond that of the emulation."""
LIMITS_SECTIONS = _IS_4_3_8_OR_4_4_1
"""Whether each section before a message's body can have at most 128 KiB."""
DROPS_UNCONVERTIBLE_HEADERS = _IS_4_3_8_OR_4_4_1
"""Whether a message from AMQP 0-9-1 loses a decimal header, and a nested key that is not UTF-8."""
LIMITS_WILDCARDS = _VERSION >= (4, 3, 5)
"""Whether a binding key of a topic exchange can have at most two `#`."""
STREAMS_NULL_HEADERS = _IS_4_3_8_OR_4_4_1
"""Whether a stream delivers a message with a null `x-` header."""
DECODES_AMQP_1_0_HEADERS = not _IS_4_4
"""Whether an `x-amqp-1.0-*` header from AMQP 0-9-1 must hold an encoded section."""

emulating = scripted_4_3 if _IS_4_3 else nullcontext
"""A block within which the `rabbitmq` emulation must agree with this release."""
