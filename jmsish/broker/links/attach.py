"""Answer an attach: resolve its node, decide which requested settings apply and create its handler (AMQP 3.5)."""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar, Final

from jmsish.broker.common.annotations import check_default_annotations
from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.selectors import check_selector_quota
from jmsish.broker.config.bindings import DIRECT, HEADERS, TOPIC
from jmsish.broker.exchanges.exchange import DISCARD, REJECT, Exchange
from jmsish.broker.exchanges.gates import WRITER, Gate, GateClosed, Waiter
from jmsish.broker.links.authorization import (
    LinkDenied,
    check_bindings,
    check_link_limits,
    check_node_options,
    check_source,
    check_superseded,
    check_target,
    record_link_denied,
)
from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink, ResponseLink
from jmsish.broker.links.prefixes import read_terminus
from jmsish.broker.nodes.dynamic import NodeOptions
from jmsish.broker.nodes.filters import Filters, SubscriptionBinding
from jmsish.broker.nodes.registry import KINDS, QUEUE, Topic, kind_of
from jmsish.broker.nodes.subscriptions import Subscription, SubscriptionSpec
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.selection import MessageFilter
from jmsish.codec.conditions import (
    INVALID_FIELD,
    NOT_ALLOWED,
    NOT_FOUND,
    NOT_IMPLEMENTED,
    RESOURCE_LOCKED,
    UNAUTHORIZED_ACCESS,
)
from jmsish.codec.states import Accepted, AmqpError, Declared, DeliveryState, Modified, Rejected, Released, UnknownState
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.engine.endpoint import LOCAL_OPEN
from jmsish.profiles.profile import MESSAGE_COUNT
from jmsish.types import Symbol
lazy from jmsish.broker.links.interfaces import LinkHost, RequestNode
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link, ReceiverLink, SenderLink

_log = logging.getLogger("jmsish.broker")


class PendingAttach(Waiter):
    """The temporary handler of a link whose attach must wait until an exchange is no longer frozen.

    If the link ends first, no subscription is created.
    """

    __slots__ = ("_answer", "_connection", "_flow", "_link", "created_node", "ended")
    kind: ClassVar[int] = WRITER

    def __init__(
        self, connection: LinkHost, link: Link, answer: Callable[[LinkHost, Link], LinkHandler | None]
    ) -> None:
        super().__init__()
        self._connection = connection
        self._link = link
        self._answer = answer
        self._flow: Mapping[Any, Any] | None = None
        self.created_node = None
        self.ended = False

    @property
    def receives(self) -> bool:
        """Whether the peer is the receiver."""
        return self._link.is_sender

    def wait(self, gate: Gate) -> Any:
        """Join the waiters at ``gate``, which holds back traffic for a frozen exchange, and return the link's handler.

        The handler is normally this object. If the gate opens at once, the attach is answered during this call and the
        link's final handler is returned.
        """
        self._link.context = self
        self._connection.broker.freezes.wait(self, gate)
        return self._link.context

    def flowed(self, properties: Mapping[Any, Any] | None) -> None:
        """Remember a flow that arrives before the attach is answered."""
        self._flow = properties

    def resume(self) -> None:
        """Answer the attach as if it had just arrived."""
        link, connection = self._link, self._connection
        try:
            handler = self._answer(connection, link)
        except Exception:
            # Report the error to the attaching peer, not to the client that ended the freeze or to other waiters.
            _log.exception("internal error in an attach that waited for a frozen exchange")
            handler, error = None, AmqpError("amqp:internal-error", "internal broker error; see the broker's log")
            if link.allows(LOCAL_OPEN):
                link.refuse(error)
            else:
                link.detach(closed=True, error=error)
        link.context = handler
        handlers = link.session.context
        if self in handlers:
            handlers.remove(self)
            if handler is not None:
                handlers.append(handler)
        if link.credit > 0 and isinstance(handler, OutgoingLink):
            handler.flowed(self._flow)
        connection.schedule_output()

    def detached(self, closed: bool) -> None:
        self.lost()
        self._link.detach(closed=closed)

    def refuse_oversize(self, delivery: Delivery, error: AmqpError) -> None:
        """Close the link after an oversize message that was sent before the attach was answered."""
        self._link.detach(closed=True, error=error)
        self.lost()

    def lost(self) -> None:
        """Stop waiting for the exchange, because the link, its session or its connection has ended."""
        self.leave_queue()
        self.ended = True


class LookupLink:
    """A link that only looks up a subscription by name. Closing it unsubscribes."""

    __slots__ = ("_link", "_subscription", "created_node", "ended")

    def __init__(self, link: Link, subscription: Subscription) -> None:
        self._link = link
        self._subscription = subscription
        self.created_node = None
        self.ended = False

    def flowed(self) -> None:
        """Close the link if the peer grants credit, since a lookup link delivers no messages."""
        if self._link.credit > 0:
            self.ended = True
            self._link.detach(closed=True, error=AmqpError(NOT_ALLOWED, "to receive, attach with a source"))

    def detached(self, closed: bool) -> None:
        """Handle the peer's detach."""
        self.ended = True
        error = None
        # A stolen link (replaced by an attach with the same name) was not closed by the peer, which may be about to
        # consume from this subscription.
        if closed and self._link.error is None and not self._subscription.queue.deleted:
            try:
                self._subscription.registry.unsubscribe(self._subscription)
            except Rejection as rejection:
                error = rejection.error
        self._link.detach(closed=closed, error=error)

    def lost(self) -> None:
        """Handle the end of the session or connection."""
        self.ended = True


OUTCOMES: Final = ("amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list")
LINK_CAPABILITIES: Final = frozenset({"SHARED-SUBS", "DELAYED_DELIVERY"})
"""Capabilities that some clients request per link if the connection did not offer them."""
PRIORITY_PROPERTIES: Final = ("priority", "rabbitmq:priority")
SHARED: Final = "shared"
SOURCE_CAPABILITIES: Final = frozenset({SHARED, "global"})
UNROUTABLE: Final = {"DISCARD_UNROUTABLE": DISCARD, "REJECT_UNROUTABLE": REJECT}
"""Target capabilities that choose what happens to unroutable messages."""
CREATE: Final = "create-on-demand"
DURABLE: Final = "durable"
BINDING_FILTERS: Final = {f"legacy-amqp-{type}-binding": type for type in (DIRECT, TOPIC, HEADERS)}
"""Capabilities with which some clients probe whether a filter suits the exchange type."""

# Descriptors of the standard AMQP types that are not outcomes: performatives, error, received, termini, lifetime
# policies, coordinator, declare, discharge, transactional-state, SASL frames and message sections. As a default outcome
# these are invalid, whereas an unknown descriptor may be an extension outcome.
_NON_OUTCOME_CODES: Final = (
    frozenset(range(0x10, 0x19)) | {0x1D, 0x23, 0x28, 0x29} | frozenset(range(0x2B, 0x35))
    | frozenset(range(0x40, 0x45)) | frozenset(range(0x70, 0x79))
)  # fmt: skip
_NON_OUTCOME_NAMES: Final = frozenset(
    "open begin attach flow transfer disposition detach end close error received source target delete-on-close "
    "delete-on-no-links delete-on-no-messages delete-on-no-links-or-messages coordinator declare discharge "
    "transactional-state sasl-mechanisms sasl-init sasl-challenge sasl-response sasl-outcome header "
    "delivery-annotations message-annotations properties application-properties data amqp-sequence amqp-value "
    "footer".split()
)

Node = Queue | Exchange
LinkHandler = OutgoingLink | IncomingLink | ControlLink | LookupLink | PendingAttach


def answer_attach(connection: LinkHost, link: Link) -> LinkHandler | None:
    """Answer the peer's attach and return the link's handler, or None if the link is refused."""
    try:
        if not isinstance(link.context, PendingAttach):  # a pending attach was counted on arrival
            check_link_limits(connection, link)
        if link.is_sender:
            return _attach_outgoing(connection, link)
        if isinstance(link.remote_target, Coordinator):
            return _attach_control(connection, link)
        return _attach_incoming(connection, link)
    except Rejection as rejection:
        if rejection.error.condition == UNAUTHORIZED_ACCESS or isinstance(rejection, LinkDenied):
            record_link_denied(connection, link, rejection)
        connection.refuse(link, rejection.error)
        return None
    except GateClosed as closed:
        waiting: LinkHandler | None = PendingAttach(connection, link, answer_attach).wait(closed.gate)
        return waiting


def _attach_control(connection: LinkHost, link: ReceiverLink) -> ControlLink:
    if link.remote.unsettled:
        # "The control link cannot be resumed" (AMQP 4.1).
        raise Rejection(NOT_IMPLEMENTED, "a link to the coordinator cannot be resumed", {"field": "unsettled"})
    control = connection.control_link_class(connection, link)
    control.attach()
    return control


# --- the peer receives


def _attach_outgoing(connection: LinkHost, link: SenderLink) -> OutgoingLink | LookupLink:
    source = link.remote_source
    if source is None:
        return _look_up(connection, link)
    if not isinstance(source, Source):
        raise Rejection(INVALID_FIELD, "the source has an unsupported type", {"field": "source"})
    check_default_outcome(source.default_outcome)
    address, source = source.address, read_terminus(connection.broker.nodes, source)
    request_node = None if source.dynamic else connection.request_node(source.address)
    if request_node is not None:
        request_node.check(connection, receives=True)
        return _attach_responses(connection, link, replace(source, address=address), request_node)
    check_source(connection, source)
    filters = connection.read_filters(source.filter)
    resolved = _resolve(connection, link, source, "source")
    node, created = resolved.node, resolved.created_node
    if node is None:
        raise Rejection(INVALID_FIELD, "the source has no address", {"field": "source"})
    if not isinstance(node, Topic) or SHARED in source.capabilities:
        filters = filters.without_no_local()
    bindings: tuple[SubscriptionBinding, ...] = ()
    if isinstance(node, Topic):
        filters, bindings = filters.for_exchange(node.exchange.type, node.key)
        check_bindings(connection, node, bindings)
    else:
        filters = filters.for_queue()
    check_selector_quota(connection.selector_size, filters.size)
    granted = _granted_source(connection, source, filters, resolved)
    link.snd_settle_mode = link.remote.snd_settle_mode
    link.rcv_settle_mode = link.remote.rcv_settle_mode
    if isinstance(node, Topic):
        spec = SubscriptionSpec(node.exchange, bindings, filters.selector, filters.no_local)
        subscription = _subscribe(connection, link, granted, spec, filters)
        consumer = _create_consumer(connection, link, subscription.queue)
        consumer.subscription = subscription
    else:
        consumer = _attach_to_queue(connection, link, node, source.distribution_mode == "copy", filters)
    consumer.created_node = created
    consumer.charge_selector(filters.size)
    if address != source.address:  # Proton closes a link whose answer has another address than it asked for
        granted = replace(granted, address=address)
    link.attach(source=granted, offered_capabilities=_offered_capabilities(link) + consumer.extra_capabilities())
    return consumer


def _attach_to_queue(
    connection: LinkHost, link: SenderLink, queue: Queue, copies: bool, filters: Filters
) -> OutgoingLink:
    """Create a consumer, or a browser if ``copies`` is true, for a queue addressed by name."""
    subscription = _check_reader(connection, queue, copies)
    consumer = _create_consumer(connection, link, queue, copies=copies, selects=filters.selects)
    consumer.subscription, consumer.by_name = None if copies else subscription, True
    return consumer


def _attach_responses(
    connection: LinkHost, link: SenderLink, source: Source, request_node: RequestNode[LinkHost]
) -> OutgoingLink:
    """Attach a link for the responses of a built-in request node, such as ``$management``.

    Its private queue does not count toward ``max_queues``, so a broker at that limit can still be managed.
    """
    previous = connection.temporaries.created_by(link)
    if previous is not None:
        connection.temporaries.release(previous[0])  # the link is reused for another purpose
    queue = connection.broker.nodes.create_unlisted(connection)
    request_node.add_reply_link(connection, link, queue)
    link.snd_settle_mode = link.remote.snd_settle_mode
    link.rcv_settle_mode = link.remote.rcv_settle_mode
    consumer = ResponseLink(connection, link, queue, copies=False, number=connection.broker.next_number())
    link.attach(source=replace(source, filter=None, distribution_mode="move", outcomes=source.outcomes or OUTCOMES))
    return consumer


def _create_consumer(
    connection: LinkHost, link: SenderLink, queue: Queue, *, copies: bool = False, selects: MessageFilter | None = None
) -> OutgoingLink:
    return connection.outgoing_link_class(
        connection, link, queue, copies=copies, number=connection.broker.next_number(), selects=selects,
        priority=_priority_of(link),
    )  # fmt: skip


def _check_reader(connection: LinkHost, queue: Queue, copies: bool) -> Subscription | None:
    """Enforce exclusive access to temporary queues and unshared subscriptions.

    Return the subscription that owns the queue, or None. ``copies`` means that the link is a browser.
    """
    if queue.owner is not None and queue.owner is not connection:
        raise Rejection(RESOURCE_LOCKED, f"only the connection that created {queue.name!r} may receive from it")
    subscription = connection.broker.nodes.subscriptions.of(queue)
    if subscription is not None and subscription.is_active and not (subscription.shared or copies):
        raise Rejection(
            RESOURCE_LOCKED, f"the subscription {subscription.name!r} is not shared and already has a consumer"
        )
    return subscription


def _priority_of(link: SenderLink) -> int:
    """Return the consumer priority from the link properties. Higher values are served first; the default is 0."""
    properties = link.remote.properties or {}
    for name in PRIORITY_PROPERTIES:
        value = properties.get(name)
        if isinstance(value, int) and not isinstance(value, bool):
            return int(value)
    return 0


def _subscribe(
    connection: LinkHost, link: SenderLink, source: Source, spec: SubscriptionSpec, filters: Filters
) -> Subscription:
    exchange = spec.exchange
    if exchange.owner is not None and exchange.owner is not connection:
        raise Rejection(RESOURCE_LOCKED, f"only the connection that created {exchange.name!r} may subscribe to it")
    subscriptions = connection.broker.nodes.subscriptions
    check_replace = partial(check_superseded, connection)
    subscription = subscriptions.subscribe(connection, link, source, spec, filters.selects, check_replace)
    if subscription.durable:
        connection.hold_output()
    return subscription


def _granted_source(connection: LinkHost, source: Source, filters: Filters, resolved: _ResolvedTerminus) -> Source:
    """Return the source for the broker's attach, with the settings that are in effect."""
    # The distribution mode is "copy" for a topic, where each subscription gets its own copy, and for a browser.
    default_mode = "copy" if isinstance(resolved.node, Topic) else "move"
    return replace(
        source,
        address=source.address if resolved.created_node is None else resolved.created_node.name,
        filter=filters.granted or None,
        distribution_mode="copy" if source.distribution_mode == "copy" else default_mode,
        outcomes=source.outcomes or OUTCOMES,
        dynamic_node_properties=resolved.properties,
        capabilities=_granted_capabilities(connection, source.capabilities, resolved.node, SOURCE_CAPABILITIES),
    )


def _look_up(connection: LinkHost, link: SenderLink) -> LookupLink:
    """Answer an attach without a source, which JMS clients use to look up a subscription and unsubscribe."""
    subscriptions = connection.broker.nodes.subscriptions
    subscription = subscriptions.find(link.name, connection.container_id, link.remote.desired_capabilities)
    if subscription is None:
        raise Rejection(NOT_FOUND, f"there is no subscription {link.name.partition('|')[0]!r}")
    check_source(connection, subscription.source)
    properties = {Symbol(MESSAGE_COUNT): subscription.queue.depth}
    link.attach(source=subscription.source, offered_capabilities=_offered_capabilities(link), properties=properties)
    return LookupLink(link, subscription)


def check_default_outcome(outcome: DeliveryState | None) -> None:
    """Accept only the four message outcomes as a default (AMQP 3.5.3).

    An unknown extension outcome is ``not-implemented``; a value that is not an outcome is ``invalid-field``.
    """
    if outcome is None or isinstance(outcome, (Accepted, Rejected, Released, Modified)):
        check_default_annotations(outcome)
        return
    info = {"field": "default-outcome"}
    if isinstance(outcome, UnknownState) and outcome.descriptor is not None:
        if not _is_standard(outcome.descriptor):
            description = f"default-outcome: the outcome {outcome.descriptor!r} is not supported"
            raise Rejection(NOT_IMPLEMENTED, description, info)
    elif isinstance(outcome, Declared):
        raise Rejection(NOT_IMPLEMENTED, "default-outcome: declared is not supported for messages", info)
    raise Rejection(INVALID_FIELD, "default-outcome: expected accepted, rejected, released or modified", info)


def _is_standard(descriptor: object) -> bool:
    if isinstance(descriptor, int):
        return int(descriptor) in _NON_OUTCOME_CODES
    parts = str(descriptor).split(":")
    return len(parts) == 3 and parts[0] == "amqp" and parts[1] in _NON_OUTCOME_NAMES


# --- the peer sends


def _attach_incoming(connection: LinkHost, link: ReceiverLink) -> IncomingLink:
    target = link.remote_target
    if not isinstance(target, Target):
        raise Rejection(INVALID_FIELD, "a sender needs a target", {"field": "target"})
    address, target = target.address, read_terminus(connection.broker.nodes, target)
    request_node = None if target.dynamic else connection.request_node(target.address)
    if request_node is not None:
        request_node.check(connection, receives=False)
    else:
        check_target(connection, target)
    resolved = _ResolvedTerminus() if request_node is not None else _resolve(connection, link, target, "target")
    node, created = resolved.node, resolved.created_node
    link.snd_settle_mode = link.remote.snd_settle_mode
    link.rcv_settle_mode = link.remote.rcv_settle_mode
    queue, topic = (None, node) if isinstance(node, Topic) else (node, None)
    incoming = connection.incoming_link_class(connection, link, queue, topic)
    incoming.created_node = created
    incoming.unroutable = None if queue is not None else _unroutable_policy(target)
    if request_node is not None:
        incoming.sink = request_node.create_sink(connection)
    granted = replace(
        target,
        address=address if created is None else created.name,
        dynamic_node_properties=resolved.properties,
        capabilities=_granted_capabilities(connection, target.capabilities, node, _unroutable_capabilities(incoming)),
    )
    link.attach(source=link.remote_source, target=granted, offered_capabilities=_offered_capabilities(link))
    incoming.top_up()
    return incoming


# --- shared by sources and targets


@dataclass(frozen=True, slots=True)
class _ResolvedTerminus:
    """The node that a source or target refers to. All fields are None for an anonymous target."""

    node: Queue | Topic | None = None
    created_node: Node | None = None
    """The dynamic node, if this link created it."""
    properties: Mapping[Any, Any] | None = None
    """The dynamic node properties that were granted."""


def _resolve(connection: LinkHost, link: Link, terminus: Source | Target, role: str) -> _ResolvedTerminus:
    kind = kind_of(terminus.capabilities)
    nodes = connection.broker.nodes
    if terminus.dynamic:
        if terminus.address is not None:
            # The address of a dynamic terminus "MUST NOT be set" (AMQP 3.5.3, 3.5.4).
            raise Rejection(INVALID_FIELD, f"a dynamic {role} cannot have an address", {"field": role})
        # Only its own connection may consume from a JMS temporary destination. Other dynamic nodes are open to all.
        exclusive = any(name.startswith("temporary-") for name in terminus.capabilities)
        options = NodeOptions.read(
            terminus.dynamic_node_properties, topic=kind == TOPIC, exclusive=exclusive, exchanges=nodes.exchanges
        )
        check_node_options(connection, options)
        created = connection.temporaries.create(link, options, connection)
        return _ResolvedTerminus(
            created if isinstance(created, Queue) else Topic(created),
            created,
            _granted_node_properties(connection, link),
        )
    if terminus.address is None:
        return _ResolvedTerminus()
    node = nodes.resolve(terminus.address, kind, connection.permissions)
    # A link that re-attaches after a non-closing detach is still the node's creator.
    named = node.exchange if isinstance(node, Topic) else node
    if connection.temporaries.is_creator(link, named):
        return _ResolvedTerminus(node, named, _granted_node_properties(connection, link))
    return _ResolvedTerminus(node)


def _granted_node_properties(connection: LinkHost, link: Link) -> Mapping[Any, Any] | None:
    """Return the properties granted when the link created its node. A re-attach cannot change them."""
    created = connection.temporaries.created_by(link)
    return None if created is None else created[1].properties


def _granted_capabilities(
    connection: LinkHost, requested: tuple[str, ...], node: Queue | Topic | None, supported_by_exchange: Container[str]
) -> tuple[str, ...]:
    """Return the requested capabilities that the node supports.

    Those in ``supported_by_exchange`` are granted for an exchange or an anonymous target, but not for a queue.
    """
    named = node.exchange if isinstance(node, Topic) else node
    kind = TOPIC if isinstance(node, Topic) else QUEUE

    def is_granted(name: str) -> bool:
        if name in BINDING_FILTERS:
            return isinstance(node, Topic) and node.exchange.type == BINDING_FILTERS[name]
        if name == DURABLE:
            return named is not None and named.settings.durable
        if name == CREATE:
            return named is not None and connection.broker.config.auto_create
        return KINDS.get(name) == kind or (not isinstance(node, Queue) and name in supported_by_exchange)

    return tuple(filter(is_granted, requested))


def _unroutable_policy(target: Target) -> str | None:
    """Return whether the target's capabilities ask to ``DISCARD`` or ``REJECT`` unroutable messages.

    Return None if they ask for neither or both.
    """
    choices = {UNROUTABLE[name] for name in target.capabilities if name in UNROUTABLE}
    return choices.pop() if len(choices) == 1 else None


def _unroutable_capabilities(link: IncomingLink) -> Container[str]:
    return [name for name, outcome in UNROUTABLE.items() if outcome == link.unroutable]


def _offered_capabilities(link: Link) -> tuple[str, ...]:
    return tuple(name for name in link.remote.desired_capabilities if name in LINK_CAPABILITIES)
