"""Forwards imports that still use the former module name."""

from jmsish.client.vendors.rabbitmq.streams import *  # noqa: F403
