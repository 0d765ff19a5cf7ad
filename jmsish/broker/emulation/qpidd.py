"""Emulates qpidd, the Qpid C++ broker: its answers to an attach, its subscriptions and its anonymous relay."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.connection import EmulatedConnection, EmulatedControlLink
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.registry import Topic
from jmsish.broker.nodes.subscriptions import Subscription, Subscriptions, SubscriptionSpec
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import NOT_FOUND, PRECONDITION_FAILED
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Target
from jmsish.engine.link import Link


class _ControlLink(EmulatedControlLink):
    __slots__ = ()

    def _granted_target(self) -> Target:
        return Target()


class _Subscriptions(Subscriptions):
    def _can_join(self, existing: Subscription, spec: SubscriptionSpec, shared: bool) -> bool:
        """Keep the old selector of a subscription that is reopened with a new one."""
        return super()._can_join(existing, spec, shared) or existing.spec.topic == spec.topic

    def _expire(self, subscription: Subscription) -> None:
        """Keep a subscription without a timeout, although its session has ended."""
        if subscription.timeout:
            super()._expire(subscription)


class QpiddNodes(EmulatedNodes):
    """Resolves a subscription's queue, ``CONTAINER-ID_LINK-NAME``, and drops an anonymous send to a missing node."""

    subscriptions_class = _Subscriptions

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        try:
            return super().resolve(address, kind, permissions)
        except Rejection as rejection:
            if rejection.error.condition != NOT_FOUND:
                raise
            if self.attaching is None and address not in self.queues:
                return Topic(self.exchanges.nameless, address)  # This routes nowhere.
            if self.is_resolving_source and (queue := self._find_subscription_queue(address, permissions)) is not None:
                return queue
            raise

    def _find_subscription_queue(self, address: str, permissions: Permissions) -> Queue | None:
        for subscription in self.subscriptions:
            # The link was authorised for the alias only, so check the topic too.
            if address == f"{subscription.client_id}_{subscription.name}" and permissions.sources(
                subscription.spec.topic
            ):
                if subscription.is_active:
                    raise Rejection(PRECONDITION_FAILED, f"Cannot consume from exclusive queue {address}")
                return subscription.queue
        return None


class QpiddConnection(EmulatedConnection):
    """Answers an attach and a detach as qpidd 1.39.0 does."""

    control_link_class = _ControlLink

    def _attached(self, link: Link) -> None:
        if link.is_sender and link.remote_source is None and not self.ended:
            self.refuse(link, AmqpError(PRECONDITION_FAILED, "No source specified!"))
            return
        super()._attached(link)
        if isinstance(link.context, IncomingLink) and link.context.queue is None:
            link.context.unroutable = self.emulation.unroutable  # qpidd ignores REJECT_UNROUTABLE.

    def read_filters(self, requested: Mapping[Any, Any] | None) -> Filters:
        """Apply a no-local filter without confirming it."""
        filters = super().read_filters(requested)
        return replace(filters, granted=filters.without_no_local().granted)

    def _detached(self, link: Link, closed: bool, error: AmqpError | None) -> None:
        """Delete a subscription without a timeout at any detach, even if it is durable."""
        handler = link.context
        subscription = handler.subscription if isinstance(handler, OutgoingLink) and not handler.by_name else None
        super()._detached(link, closed, error)
        if subscription is not None and not (subscription.source.timeout or subscription.queue.deleted):
            subscription.registry.delete(subscription)
