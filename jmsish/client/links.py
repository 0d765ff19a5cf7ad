"""How the links of JMS consumers and producers are attached (M44 to M65).

The filters of a consumer's source: what is asked for, and whether the broker does it (M57 to M61).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from jmsish.client.rabbitmq import STREAM_OFFSET_FILTER
from jmsish.codec.conditions import EngineStateError
from jmsish.codec.termini import CONFIGURATION, UNSETTLED_STATE
from jmsish.codec.transactions import (
    ACCEPTED,
    MODIFIED_FAILED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    AmqpError,
    DeliveryState,
    Modified,
    Rejected,
    Source,
    Target,
)
from jmsish.destination import wire_name
from jmsish.errors import JMSError
from jmsish.modes import AcknowledgeMode
from jmsish.profiles.profile import MODIFIED
from jmsish.types import Described, Int, Symbol, ULong

if TYPE_CHECKING:
    from jmsish.client.consumer import ClientConsumer
    from jmsish.client.producer import ClientProducer
    from jmsish.destination import Destination
    from jmsish.profiles import Profile


SELECTOR_FILTER = "jms-selector"
SELECTOR_DESCRIPTOR = ULong(0x0000468C00000004)
"""M57."""

NO_LOCAL_FILTER = "no-local"
NO_LOCAL_DESCRIPTOR = ULong(0x0000468C00000003)
"""M58: a string, as Qpid JMS sends it and every broker takes it."""

_DESCRIPTORS = {
    SELECTOR_FILTER: frozenset(
        {SELECTOR_DESCRIPTOR, "apache.org:selector-filter:string", "apache.org:jms-selector-filter:string"}
    ),
    NO_LOCAL_FILTER: frozenset(
        {NO_LOCAL_DESCRIPTOR, "apache.org:no-local-filter:list", "apache.org:jms-no-local-filter:list"}
    ),
}
"""The names of each type of filter (M59): a broker may answer with another than it was asked with."""


def wished_filters(consumer: ClientConsumer) -> Mapping[str, Any] | None:
    """The filter map of the source we ask for; None without filters."""
    wished: dict[str, Any] = {}
    if consumer.selector is not None:
        wished[SELECTOR_FILTER] = Described(SELECTOR_DESCRIPTOR, consumer.selector)
    if consumer.no_local:
        wished[NO_LOCAL_FILTER] = Described(NO_LOCAL_DESCRIPTOR, "NoLocalFilter{}")
    offset = consumer.session.connection.options.rabbitmq_stream_offset
    if offset != "next" and consumer.session.connection.profile.name == "rabbitmq":
        wished[STREAM_OFFSET_FILTER] = Described(STREAM_OFFSET_FILTER, offset)
    return wished or None


def dropped_filter(wished: Source, granted: object) -> str | None:
    """What the broker does not apply of our filters, in words; None when it does all that we asked for.

    "the sending endpoint sets the filter actually in place" (Part 3, 3.5.3): without that a message that was not asked
    for would come through (M61).  A selector in other blanks around it is the same selector.
    """
    in_place = dict(granted.filter or {}) if isinstance(granted, Source) else {}
    for name, asked in (wished.filter or {}).items():
        if name not in _DESCRIPTORS:
            continue
        answer = _answer_to(name, in_place)
        if answer is None:
            return f"the filter {name}"
        if name == SELECTOR_FILTER:
            text = answer.value if isinstance(answer, Described) else answer
            if not isinstance(text, str) or text.strip() != asked.value.strip():
                return f"the selector {asked.value!r}: it has put {text!r} in place"
    return None


def _answer_to(name: str, in_place: Mapping[Any, Any]) -> Any:
    """The entry that answers to one of our filters: by its key, or, under another key, by its type."""
    if name in in_place:
        return in_place[name]
    for value in in_place.values():
        if isinstance(value, Described) and value.descriptor in _DESCRIPTORS[name]:
            return value
    return None


OUTCOMES = ("amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list")
"""What our links can be told: the four outcomes of Part 3, 3.4."""

OUTCOMES_OF_POLICY = {
    "accepted": ACCEPTED,
    "rejected": Rejected(AmqpError("amqp:delivery-limit-exceeded", "max_redeliveries deliveries have failed")),
    "released": RELEASED,
    "modified_failed": MODIFIED_FAILED,
    "modified_failed_undeliverable": MODIFIED_FAILED_UNDELIVERABLE,
}
"""What the option `redelivery_outcome` names (M85)."""

SETTLED, UNSETTLED = 1, 0
"""snd-settle-mode (Part 2, 2.8.2)."""

SHARED_SUBSCRIPTIONS = "SHARED-SUBS"
"""The capability of a broker, or of a link, that has shared subscriptions (M31, M65)."""

CONSUMER_PRIORITY = Symbol("priority")
"""The link property by which brokers know the priority of a consumer."""


def outcomes_at(profile: Profile) -> tuple[str, ...]:
    """The outcomes that our links can be told, or tell."""
    return OUTCOMES if profile.has(MODIFIED) else OUTCOMES[:3]


def _default_outcome(profile: Profile, presettled: bool) -> DeliveryState:
    if presettled:
        return ACCEPTED
    return Modified(delivery_failed=True) if profile.has(MODIFIED) else RELEASED


def node_durability(profile: Profile, destination: Destination | None) -> int:
    """How durable the terminus of a queue is, where that decides what the broker makes (`Profile.asks_durability`)."""
    if not profile.asks_durability or destination is None or destination.is_topic or destination.is_temporary:
        return 0
    return CONFIGURATION


def consumer_source(consumer: ClientConsumer, presettled: bool) -> Source:
    """The source we ask for; its default outcome decides what a rolled-back or forgotten delivery becomes (D4)."""
    destination = consumer.destination
    connection = consumer.session.connection
    subscription = consumer.subscription
    durable = subscription is not None and subscription.durable
    return Source(
        address=consumer.address or wire_name(destination, connection.prefixes),
        durable=UNSETTLED_STATE if durable else node_durability(connection.profile, destination),
        expiry_policy="never" if durable else "link-detach",  # M55
        distribution_mode="copy" if consumer.browsing or durable else None,
        filter=wished_filters(consumer),
        default_outcome=_default_outcome(connection.profile, presettled),
        outcomes=outcomes_at(connection.profile),
        capabilities=(destination.capability, *connection.subscriptions.capabilities(subscription)),
    )


def attach_consumer(consumer: ClientConsumer) -> None:
    """Attach its link.  Raises `IllegalStateError` where the connection's other subscriptions forbid it (M64)."""
    session = consumer.session
    connection = session.connection
    presettled = consumer.browsing or session.mode is AcknowledgeMode.NONE
    subscription = consumer.subscription
    if subscription is None:
        name = connection.unique_name(f"receiver:{consumer.destination.name}")
    else:
        name = connection.subscriptions.enter(consumer)
        if subscription.shared and connection.profile.share_names is not None:
            name = connection.profile.share_names.format(name=subscription.name, topic=consumer.destination.name)
    asks = subscription is not None and subscription.shared and not connection.offers(SHARED_SUBSCRIPTIONS)
    consumer.link = session.engine_session.receiver(
        name,
        source=consumer_source(consumer, presettled),
        target=Target(address=name),
        snd_settle_mode=SETTLED if presettled else UNSETTLED,
        properties={CONSUMER_PRIORITY: Int(consumer.priority)} if consumer.priority else None,
        desired_capabilities=(SHARED_SUBSCRIPTIONS,) if asks else (),
        max_message_size=connection.options.max_message_size or 0,
        context=consumer,
    )


@contextmanager
def attaching(what: str) -> Iterator[None]:
    """Raises a `JMSError` where no attach can be written: names do not fit a frame, or the session is over."""
    try:
        yield
    except EngineStateError as error:
        raise JMSError(f"{what} can be attached: {error}", scope="session") from error


def attach_producer(producer: ClientProducer, destination: Destination | None) -> None:
    session = producer.session
    address = producer.address
    if address is None and destination is not None:
        address = wire_name(destination, session.connection.prefixes)
    name = session.connection.unique_name(f"sender:{address or ''}")
    link = session.engine_session.sender(
        name,
        source=Source(address=name, outcomes=OUTCOMES),
        target=Target(
            address=address,
            durable=node_durability(session.connection.profile, destination),
            capabilities=() if destination is None else (destination.capability,),
        ),
        snd_settle_mode=2,
        desired_capabilities=("DELAYED_DELIVERY",),
        context=producer,
    )
    # Acknowledgements and posts of a transaction commute; so those of a hundred messages are one frame.
    link.overtakes = True
    if producer.kept:
        producer.coming = link
    else:
        producer.link = link
