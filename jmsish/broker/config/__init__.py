"""Immutable broker settings and their validation. Each larger section has a module, and ``root`` combines them."""

from __future__ import annotations

from jmsish.broker.config.listeners import ListenerConfig
from jmsish.broker.config.reader import ConfigTable, ConfigurationError, ErrorCollector
from jmsish.broker.config.root import BrokerConfig

__all__ = ["BrokerConfig", "ConfigurationError", "ErrorCollector", "ListenerConfig", "ConfigTable"]
