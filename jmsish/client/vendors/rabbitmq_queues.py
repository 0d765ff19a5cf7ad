"""Forwards imports that still use the former module name."""

from jmsish.client.vendors.rabbitmq.queues import *  # noqa: F403
