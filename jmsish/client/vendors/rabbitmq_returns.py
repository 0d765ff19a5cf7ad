"""Forwards imports that still use the former module name."""

from jmsish.client.vendors.rabbitmq.returns import *  # noqa: F403
