"""The link state machine (Part 2, 2.6). ``base`` attaches and detaches; ``sender`` and ``receiver`` add their role."""

from jmsish.engine.link.base import BaseLink, LinkError
from jmsish.engine.link.receiver import EmptyDrain, ReceiverLink
from jmsish.engine.link.sender import FAST_LAYOUT_SIZE, SenderLink

__all__ = ["FAST_LAYOUT_SIZE", "BaseLink", "EmptyDrain", "Link", "LinkError", "ReceiverLink", "SenderLink"]

type Link = SenderLink | ReceiverLink
"""A link of either role. A test of ``is_sender`` tells a type checker which."""
