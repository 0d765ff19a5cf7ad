"""Attach publishers and subscribers the way JMS clients do (AMQP JMS mapping)."""

from __future__ import annotations

from typing import Any

from jmsish.broker import SubscriptionView
from jmsish.codec import NULL, encode_string
from jmsish.codec.termini import Source, Target
from jmsish.types import Described, Symbol, ULong
from tests.support.broker.world import (
    ALL_OUTCOMES,
    End,
    Peer,
    Receiver,
    Sender,
    World,
    message,
    properties,
)

SELECTOR_CODE, NO_LOCAL_CODE = ULong(0x0000468C00000004), ULong(0x0000468C00000003)


def selector(text: Any, descriptor: Any = SELECTOR_CODE) -> dict[Any, Any]:
    return {Symbol("jms-selector"): Described(descriptor, text)}


def no_local(value: Any = "NoLocalFilter{}", descriptor: Any = NO_LOCAL_CODE) -> dict[Any, Any]:
    return {Symbol("no-local"): Described(descriptor, value)}


class NamedReceiver(Receiver):
    """A receiver with an explicit link name."""

    def __init__(self, peer: Peer, session: Any, name: str, options: dict[str, Any]) -> None:
        self._name = name
        super().__init__(peer, session, None, options)

    def name(self) -> str:
        return self._name


def attach(
    peer: Peer, name: str | None = None, *, session: Any = None, credit: int = 100, link: Any = None, **source: Any
) -> Receiver:
    """Attach a receiver with the given source fields. ``link`` holds the other link options."""
    source.setdefault("outcomes", ALL_OUTCOMES)
    options = {"source": Source(**source), **(link or {})}
    if name is None:
        receiver = Receiver(peer, session or peer.session, None, options)
    else:
        receiver = NamedReceiver(peer, session or peer.session, name, options)
    peer.world.run()
    if credit and not receiver.detached:
        receiver.flow(credit)
    return receiver


def subscriber(peer: Peer, topic: str = "news", **options: Any) -> Receiver:
    """Attach to an unshared non-durable subscription."""
    options.setdefault("expiry_policy", "link-detach")
    options.setdefault("capabilities", ("topic",))
    return attach(peer, address=topic, **options)


def durable(peer: Peer, name: str = "sub", topic: str = "news", **options: Any) -> Receiver:
    """Attach to an unshared durable subscription."""
    options.setdefault("capabilities", ("topic",))
    options.setdefault("distribution_mode", "copy")
    return attach(peer, name, address=topic, durable=2, expiry_policy="never", **options)


def shared(
    peer: Peer, name: str = "sub|volatile1", topic: str = "news", *, is_global: bool = False, **options: Any
) -> Receiver:
    """Attach to a shared non-durable subscription. Clients without a client id use global ones."""
    return subscriber(peer, topic, name=name, capabilities=_shared_capabilities(is_global), **options)


def shared_durable(
    peer: Peer, name: str = "sub", topic: str = "news", *, is_global: bool = False, **options: Any
) -> Receiver:
    return durable(peer, name, topic, capabilities=_shared_capabilities(is_global), **options)


def _shared_capabilities(is_global: bool) -> tuple[str, ...]:
    return ("topic", "shared", "global") if is_global else ("topic", "shared")


class LookupLink(Receiver):
    """A link with a null source, which looks up a subscription by link name."""

    def __init__(self, peer: Peer, session: Any, name: str, desired: tuple[str, ...]) -> None:
        End.__init__(self, peer)
        self.session = session
        self.link = session.receiver(name, source=None, target=Target(), context=self, desired_capabilities=desired)


def look_up(peer: Peer, name: str = "sub", *, is_global: bool = False, session: Any = None) -> LookupLink:
    lookup = LookupLink(peer, session or peer.session, name, ("shared", "global") if is_global else ())
    peer.world.run()
    return lookup


def publisher(peer: Peer, topic: str = "news", **options: Any) -> Sender:
    return peer.sender(target=Target(address=topic, capabilities=("topic",)), **options)


def only_subscription(world: World) -> SubscriptionView:
    """Return the broker's only subscription."""
    (view,) = world.broker.subscriptions()
    return view


def condition(end: Any) -> str | None:
    """Return the error condition that the link was detached with, if any."""
    return end.error.condition if end.detached and end.error is not None else None


def send_one(sender: Any, body: str, **parts: Any) -> list[Any]:
    """Send a message with the given sections and return its delivery states."""
    outcomes: list[Any] = sender.transfer(message(body, **parts))
    sender.world.run()
    return outcomes


def subject(text: str) -> bytes:
    return properties(NULL, NULL, NULL, encode_string(text))


def applied_filters(receiver: Receiver) -> dict[Any, Any]:
    return dict(receiver.link.remote_source.filter or {})
