"""Forwards imports that still use the former module name."""

from jmsish.client.vendors.rabbitmq.declare import *  # noqa: F403
