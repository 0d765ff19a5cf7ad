"""An in-process broker, and thread-safe views of its queues, exchanges, policy and router."""

from jmsish.broker import Binding, ConnectionView, SubscriptionView, TransactionView
from jmsish.embedded.broker import Authenticator, Config, EmbeddedBroker
from jmsish.embedded.freezing import Freeze, FrozenExchange
from jmsish.embedded.policy import Policy
from jmsish.embedded.router_views import Connector, Router
from jmsish.embedded.server.listener import Listener
from jmsish.embedded.views import ExchangeView, QueueView

__all__ = [
    "Authenticator",
    "Binding",
    "Config",
    "ConnectionView",
    "Connector",
    "EmbeddedBroker",
    "ExchangeView",
    "Freeze",
    "FrozenExchange",
    "Listener",
    "Policy",
    "QueueView",
    "Router",
    "SubscriptionView",
    "TransactionView",
]
