"""A transactional outbox and inbox: ``jmsish.contrib.sqlalchemy`` and ``jmsish.contrib.django``."""

from jmsish.contrib.inbox import Inbox
from jmsish.contrib.relay import Relay, RelayHealth, RelayOptions

__all__ = ["Inbox", "Relay", "RelayHealth", "RelayOptions"]
