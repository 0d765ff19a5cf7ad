"""Forwards imports that still use the former module name."""

from jmsish.client.vendors.rabbitmq.monitor import *  # noqa: F403
