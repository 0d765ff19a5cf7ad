"""Adaptations for Qpid Dispatch, and for Skupper's router, which derives from it.

These routers serve most addresses themselves: they pass each message to a receiver, which may be a broker behind an
*auto-link*. They apply no filter and keep no message there, but they confirm whatever an attach asks for. Only an
address with a *link route* has its links passed on to a broker.

The client tells the two apart with a *probe*, a filter that nobody implements. A broker leaves it out of its response
(Part 3, 3.5.3) or refuses the link, whereas the router echoes it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.producer import ClientProducer
from jmsish.client.traits import lacks_terminus
from jmsish.client.vendor import Probe, Vendor
from jmsish.codec.states import RELEASED
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.destination import Destination
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.errors import MessageFormatError, UnsupportedFeatureError
from jmsish.modes import AcknowledgeMode
from jmsish.selector import Selector
from jmsish.types import Described, Symbol

_DISPATCH, _SKUPPER = "qpid-dispatch-router", "skupper-router"
_PROBE = "jmsish:route-probe"
_TEMPORARY_ADDRESS = re.compile(r"(amqp:/)?_(\$temp\.|topo/|edge/)")

# A router releases an unheard message, and would block a copy for a queue that has no route.
VENDOR = Vendor(discards_unheard=False)


def add_router(vendor: Vendor, properties: Mapping[Any, Any]) -> Vendor:
    """Return `vendor` with the workarounds for the router whose open frame has these properties.

    They follow that frame and not the profile, which may describe the broker behind the router.
    """
    product = str(properties.get("product"))
    vendor = replace(vendor, is_temporary=_is_temporary)
    if product in (_DISPATCH, _SKUPPER):
        hint = "; the router may still deliver those whose address no broker serves"
        vendor = replace(vendor, probe=_choose_probe, unconfirmed_sends_hint=hint)
    if product == _DISPATCH:  # It alone has link routes, which its anonymous relay does not reach.
        vendor = replace(vendor, is_refusal=_is_refusal, has_full_relay=False, choose_delegate=_choose_delegate)
        vendor = replace(vendor, doubles_credit_after_drain=True)
    return vendor


def _is_refusal(link: Link) -> bool:
    """Recognise a broker's refusal too, whose null terminus a link route turns into an empty one."""
    if lacks_terminus(link):
        return True
    ours, theirs = (link.target, link.remote_target) if link.is_sender else (link.source, link.remote_source)
    is_named = isinstance(ours, Coordinator) or (isinstance(ours, (Source, Target)) and ours.address is not None)
    return is_named and isinstance(theirs, (Source, Target)) and theirs.address is None


# Producers


def _is_temporary(destination: Destination) -> bool:
    """Return whether a destination is temporary, even if it is the reply address of a client that does not say so."""
    return destination.is_temporary or _TEMPORARY_ADDRESS.match(destination.name) is not None


def _choose_delegate(producer: ClientProducer, destination: Destination) -> Procedure[ClientProducer | None]:
    """Return the delegate for a destination, or None if the message must go through the relay.

    A router gives a link no credit while its address has no receiver. That must not block a publisher, or a reply to a
    requester that has gone, so these use the router's relay, which releases the message instead.
    """
    if _is_temporary(destination):
        return None
    if not destination.is_topic:
        return (yield from producer.delegate_for(destination))
    is_new = destination not in producer.delegates
    delegate = yield from producer.delegate_for(destination)
    if is_new and not _has_receiver(delegate):
        # Any credit follows the attach in a frame of its own.
        yield producer.session.round_trip(), producer.session.connection.request_deadline()
    return delegate if _has_receiver(delegate) else None


def _has_receiver(delegate: ClientProducer) -> bool:
    """Return False only if an attached link has no credit, and no unsettled send can have used it up."""
    return delegate.link is None or delegate.link.credit > 0 or bool(delegate._unsettled_sends())


# Consumers


def _choose_probe(consumer: ClientConsumer) -> Probe | None:
    """Return a probe if the consumer asks for something that a router cannot provide on its own addresses."""
    if consumer.subscription is not None:
        needs_broker = not consumer.subscription.shared  # The router does not confirm a shared one.
    else:
        is_filtered = consumer.no_local or consumer.selector is not None
        needs_broker = is_filtered or consumer.browsing or consumer.session.controller is not None
    return _RouteProbe(consumer) if needs_broker else None


class _RouteProbe(Probe):
    """Finds out whether a broker or the router serves a consumer's address."""

    filters = {_PROBE: Described(Symbol(_PROBE), "")}

    def __init__(self, consumer: ClientConsumer) -> None:
        self._consumer = consumer

    def accept(self, link: Link) -> bool:
        if isinstance(link.remote_source, Source) and _PROBE in (link.remote_source.filter or {}):
            self._accept_router_address()
            return True
        return self._consumer.subscription is None  # A probe's link leaves the subscription out.

    def may_have_caused_refusal(self, link: Link) -> bool:
        return not lacks_terminus(link)  # The refusal came over a link route.

    def _accept_router_address(self) -> None:
        """Prepare to consume from an address that the router serves itself, or raise if that would go wrong."""
        consumer, session = self._consumer, self._consumer.session
        for action, is_requested in (
            ("browse", consumer.browsing),
            ("subscribe durably to", consumer.subscription is not None),
            ("apply no_local to", consumer.no_local),
            ("apply a selector to", consumer.selector is not None and session.mode is AcknowledgeMode.NONE),
        ):
            if is_requested:
                reason = "the router serves this address itself; use a link route"
                raise UnsupportedFeatureError(f"cannot {action} {consumer.destination}: {reason}", scope="link")
        if (selector := Selector.parse(consumer.selector)) is not None:
            consumer.check_delivery = partial(_check_selector, consumer, selector)
        if session.controller is not None:
            text = "transactions cover %s only if the router has an auto-link from it to the coordinator's broker"
            session.connection.notifier.warn_once(text, consumer.destination)


def _check_selector(consumer: ClientConsumer, selector: Selector, delivery: Delivery) -> bool:
    """Return whether a message matches. If not, release it and fail, because the router would send it again."""
    with suppress(MessageFormatError):
        if selector.matches(delivery.context):
            return True
    text = f"{consumer.label}: the router does not apply the selector {selector.text!r} here; use a link route"
    error = UnsupportedFeatureError(text, scope="link")
    consumer.session.deliveries.send_outcome(delivery, RELEASED)
    delivery.link.detach(closed=True)
    consumer.fail(error)
    if consumer.listening:
        consumer.session.connection.notifier.report(error)
    return False
