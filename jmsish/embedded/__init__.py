"""A broker inside the program: no port, no process, started in less than a millisecond; and a port if wanted."""

from jmsish.embedded.broker import (
    Authenticator,
    Binding,
    Config,
    ConnectionView,
    Connector,
    EmbeddedBroker,
    ExchangeView,
    Freeze,
    FrozenExchange,
    Listener,
    Policy,
    QueueView,
    Router,
    SubscriptionView,
    TransactionView,
)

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
