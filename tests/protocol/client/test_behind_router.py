"""The client behind a router. The scripted peer sends the frames that Qpid Dispatch 1.19 does."""

from dataclasses import replace

import pytest

import jmsish
from jmsish._api.metadata import ConnectionMetaData
from jmsish.client.browser import ClientBrowser
from jmsish.client.commit import commit
from jmsish.client.consumer import ClientConsumer
from jmsish.client.errors import error_for_outcome, is_target_unavailable, is_unheard, is_unroutable
from jmsish.client.held import HeldDeliveries
from jmsish.client.operations import StepFuture
from jmsish.client.producer import ClientProducer
from jmsish.client.receive import receive
from jmsish.client.subscriptions import Subscription
from jmsish.codec import encode
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.conformance import scorecard
from jmsish.destination import Queue, TemporaryQueue, Topic
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}
ROUTERS = [DISPATCH, {"product": "skupper-router"}, {"product": "jmsish", "router-id": "a"}]
AUTO = AcknowledgeMode.AUTO
LINK_LOST = AmqpError("qd:routed-link-lost", "Connectivity to the peer container was lost")
NO_ROUTE = AmqpError("qd:no-route-to-dest", "No route to the destination node")


class Router(Peer):
    """Passes links for `routed.*` to a broker, and echoes the termini of all others."""

    def __init__(self, properties=DISPATCH, **options):
        super().__init__(properties=properties, client_id="shop", **options)
        self.answer_attach = self._route
        self.coordinator_refusal = None
        self.refuses_unknown_filters = False

    def _route(self, link):
        source = link.remote_source
        if isinstance(link.remote_target, Coordinator) and self.coordinator_refusal:
            link.refuse(self.coordinator_refusal)
        elif not link.is_sender or not source.address.startswith("routed."):
            link.attach()
        else:
            known = {name: value for name, value in (source.filter or {}).items() if name == "jms-selector"}
            if self.refuses_unknown_filters and known != (source.filter or {}):
                refuse_over_link_route(link, AmqpError("amqp:not-implemented", "Unsupported filter type"))
            else:
                link.attach(source=replace(source, filter=known or None))

    def add(self, destination, mode=AUTO, kind=ClientConsumer, **settings):
        consumer = kind(self.session(mode), destination, prefetch=10, **settings)
        self.run(consumer.session.add_consumer(consumer))
        return consumer

    def lose_broker(self):
        self.coordinator_refusal = NO_ROUTE
        self.coordinators[-1].detach(closed=True, error=LINK_LOST)
        self.pump()

    def tick(self):
        self.core.tick(self.core.now + 1)
        self.pump()


def refuse_over_link_route(link, error):
    link.attach(**({"source": Source()} if link.is_sender else {"target": Target()}))
    link.detach(closed=True, error=error)


def coloured(colour):
    return b"\x00\x53\x74" + encode({"colour": colour}) + message(1)


def refused_send(peer, destination, outcome):
    peer._delivered = lambda link, delivery: link.session.disposition(delivery, outcome, True)
    producer = ClientProducer(peer.session(AcknowledgeMode.AUTO), destination)
    peer.run(producer.attach())
    response = StepFuture()
    peer.run(producer.send(message(1), response))
    return response.exception() or error_for_outcome(response.result())


@pytest.mark.parametrize("properties", ROUTERS)
@pytest.mark.parametrize(("outcome", "unknown"), [(RELEASED, False), (MODIFIED_FAILED, True)])
def test_a_released_or_modified_send_means_that_the_path_is_down(properties, outcome, unknown):
    error = refused_send(Peer(properties=properties), Topic("news"), outcome)
    assert is_target_unavailable(error)
    assert not is_unroutable(error)
    assert not is_unheard(Topic("news"), error)
    assert error.outcome_unknown == unknown


def test_a_link_route_without_its_broker_is_an_unavailable_target():
    peer = Router()
    peer.answer_attach = lambda link: link.refuse(NO_ROUTE)
    with pytest.raises(jmsish.JMSError) as raised:
        peer.producer(peer.session(AUTO))
    assert is_target_unavailable(raised.value)


def test_doctor_and_check_recognise_dispatch():
    metadata = ConnectionMetaData(Router().core)
    assert scorecard.router_id(metadata) == "peer"
    assert {"temporary destinations", "consumers on topics", "unique client IDs"} <= set(
        scorecard.missing_features(metadata)
    )


def test_a_router_is_recognised_under_the_profile_of_its_broker():
    assert Peer(properties=DISPATCH, profile="artemis").core.behind_router


def test_the_workarounds_for_a_router_and_for_its_broker_apply_together():
    peer = Router(profile="activemq")
    consumer = peer.add(Queue("routed.q"), selector="colour = 'red'")
    assert type(consumer.redelivery).__name__ == "RedeliverLocally"
    with pytest.raises(jmsish.UnsupportedFeatureError, match="use a link route"):
        peer.add(Queue("own"), kind=ClientBrowser)


@pytest.mark.parametrize("destination", [TemporaryQueue("temp.1"), Queue("amqp:/_$temp.1")])
def test_an_unreachable_temporary_queue_is_not_waited_for(destination):
    error = refused_send(Peer(properties=DISPATCH), destination, RELEASED)
    assert not is_target_unavailable(error)


class TestRouterAddresses:
    @pytest.mark.parametrize("properties", ROUTERS[:2])
    @pytest.mark.parametrize(
        ("destination", "settings"),
        [
            (Queue("own"), {"kind": ClientBrowser}),
            (Topic("own"), {"subscription": Subscription("reader", durable=True, shared=False)}),
            (Topic("own"), {"no_local": True}),
            (Queue("own"), {"selector": "colour = 'red'", "mode": AcknowledgeMode.NONE}),
        ],
        ids=["browser", "durable", "no_local", "selector without acknowledgement"],
    )
    def test_what_needs_a_broker_is_refused_before_any_credit(self, properties, destination, settings):
        peer = Router(properties)
        peer.messages = [message(1)]
        with pytest.raises(jmsish.UnsupportedFeatureError, match="use a link route"):
            peer.add(destination, **settings)
        assert peer.messages == [message(1)]

    def test_a_selector_fails_at_the_first_message_that_it_excludes(self):
        peer = Router()
        consumer = peer.add(Queue("own"), selector="colour = 'red'")
        peer.messages = [coloured("red"), coloured("blue"), coloured("red")]
        assert peer.receive(consumer, 1) == [coloured("red")]
        peer.take_log()
        with pytest.raises(jmsish.UnsupportedFeatureError, match="does not apply the selector"):
            peer.receive(consumer, 1)
        assert peer.take_log() == ["released 1", "detach"]
        assert peer.messages == [coloured("red")]

    def test_a_transacted_consumer_is_warned(self, caplog):
        peer = Router()
        peer.add(Queue("routed.q"), AcknowledgeMode.TRANSACTED)
        assert not caplog.text
        peer.add(Queue("own"), AcknowledgeMode.TRANSACTED)
        assert "transactions cover queue://own only if" in caplog.text

    def test_a_send_that_is_accepted_outside_its_transaction_is_warned_of(self, caplog):
        peer = Router()
        producer = peer.producer(peer.session())
        peer.run(producer.send(message(1), None))
        assert not caplog.text
        peer._delivered = lambda link, delivery: link.session.disposition(delivery, ACCEPTED, True)
        peer.run(producer.send(message(2), None))
        assert "queue://q sent a message past the transaction" in caplog.text


@pytest.mark.parametrize(("mode", "properties"), [("move", {"product": "ActiveMQ"}), (None, {"product": "other"})])
def test_a_browser_gets_no_credit_unless_the_peer_confirms_that_it_copies(mode, properties):
    peer = Router(properties)
    peer.answer_attach = lambda link: link.attach(source=replace(link.remote_source, distribution_mode=mode))
    peer.messages = [message(1)]
    with pytest.raises(jmsish.UnsupportedFeatureError, match="might consume"):
        peer.add(Queue("q"), kind=ClientBrowser)
    assert peer.messages == [message(1)]


@pytest.mark.parametrize("refuses_unknown_filters", [False, True])
class TestLinkRoutes:
    @pytest.fixture
    def peer(self, refuses_unknown_filters):
        peer = Router()
        peer.refuses_unknown_filters = refuses_unknown_filters
        return peer

    def test_browsing(self, peer):
        browser = peer.add(Queue("routed.q"), kind=ClientBrowser)
        peer.enqueue(1)
        assert peer.run(browser.browse()).payload == message(1)

    def test_the_broker_alone_judges_a_selector(self, peer):
        consumer = peer.add(Queue("routed.q"), selector="AMQSize > 0")
        peer.enqueue(1)
        assert peer.receive(consumer, 1) == [message(1)]

    def test_a_durable_subscription_never_gets_the_probe(self, peer):
        peer.add(Topic("routed.news"), subscription=Subscription("reader", durable=True, shared=False))
        probe, subscription = (link.remote_source for link in peer.links)
        assert probe.filter and not probe.durable
        assert subscription.durable and not subscription.filter

    @pytest.mark.parametrize("role", ["consumer", "producer"])
    def test_the_brokers_refusal_is_raised_by_the_call(self, peer, role):
        session = peer.session()
        peer.answer_attach = lambda link: refuse_over_link_route(link, AmqpError("amqp:not-found", "no such queue"))
        with pytest.raises(jmsish.InvalidDestinationError):
            getattr(peer, role)(session)


class TestAnonymousProducer:
    def address_used_for(self, destination, has_receiver=True):
        peer = Router()
        if not has_receiver:
            peer._attached = lambda link: link.attach()
        producer = ClientProducer(peer.session(AUTO), None)
        peer.run(producer.attach())
        return peer.run(producer.producer_for(destination)).link.target.address

    @pytest.mark.parametrize("destination", [Queue("routed.q"), Topic("routed.news")])
    def test_a_destination_gets_its_own_link(self, destination):
        assert self.address_used_for(destination) == destination.name

    @pytest.mark.parametrize("destination", [Topic("news"), TemporaryQueue("amqp:/_$temp.1")])
    def test_a_publication_or_reply_without_a_receiver_uses_the_relay(self, destination):
        assert self.address_used_for(destination, has_receiver=False) is None


class TestLostCoordinator:
    @pytest.fixture(params=[DISPATCH, {"product": "an unknown intermediary"}], ids=["dispatch", "unknown"])
    def peer(self, request):
        return Router(request.param)

    def test_earlier_deliveries_cannot_be_committed(self, peer):
        consumer = peer.consumer(peer.session())
        held = HeldDeliveries(consumer, on_loss=lambda: None)
        peer.enqueue(2)
        peer.receive(consumer, 1)
        peer.take_log()
        peer.lose_broker()
        assert peer.take_log() == ["detach", "released 1", "detach"]
        assert not held.holds(held.received[0])
        assert not consumer.buffer

    def test_the_consumer_attaches_again_after_the_coordinator(self, peer):
        consumer = peer.consumer(peer.session())
        receiving = peer.begin(receive(consumer, None))
        peer.lose_broker()
        peer.tick()
        assert not any(link.attached for link in peer.links)
        peer.coordinator_refusal = None
        peer.tick()
        peer.enqueue(1)
        assert peer.run(receiving).payload == message(1)
        peer.run(commit(consumer.session))
        assert peer.take_log()[-2:] == ["commit", "declare"]

    def test_a_transaction_with_work_fails_and_its_consumer_goes_on(self, peer):
        consumer = peer.consumer(peer.session())
        peer.enqueue(1)
        peer.receive(consumer, 1)
        peer.lose_broker()
        peer.coordinator_refusal = None
        peer.tick()
        assert peer.links[-1].credit == 10
        with pytest.raises(jmsish.TransactionRolledBackError):
            peer.run(commit(consumer.session))

    def test_a_send_times_out_during_the_outage(self, peer):
        producer = peer.producer(peer.session())
        peer.lose_broker()
        with pytest.raises(jmsish.OperationTimeoutError, match="unreachable"):
            peer.run(producer.send(message(1), None))

    def test_a_final_refusal_fails_the_consumer(self, peer):
        consumer = peer.consumer(peer.session())
        peer.lose_broker()
        peer.coordinator_refusal = AmqpError("amqp:precondition-failed", "The router can't coordinate transactions")
        peer.tick()
        assert isinstance(consumer.failure, jmsish.UnsupportedFeatureError)

    def test_the_connection_may_end_in_the_same_read(self, peer):
        consumer = peer.consumer(peer.session())
        peer.coordinators[-1].detach(closed=True, error=LINK_LOST)
        peer.engine.close(AmqpError("amqp:connection:forced", "shutting down"))
        peer.pump()
        assert isinstance(consumer.failure, jmsish.ConnectionLostError)

    def test_a_subscriber_keeps_its_link_and_messages(self, peer):
        consumer = peer.add(Topic("news"), AcknowledgeMode.TRANSACTED)
        peer.enqueue(1)
        peer.lose_broker()
        assert len(consumer.buffer) == 1

    def test_a_known_broker_keeps_its_deliveries(self):
        peer = Router({"product": "apache-activemq-artemis"})
        consumer = peer.consumer(peer.session())
        peer.enqueue(1)
        peer.lose_broker()
        assert len(consumer.buffer) == 1

    def test_a_commit_that_the_router_passed_on_is_in_doubt(self, peer):
        producer = peer.producer(peer.session())
        peer.run(producer.send(message(1), None))
        peer.answer = lambda fail: MODIFIED_FAILED
        with pytest.raises(jmsish.TransactionInDoubtError):
            peer.run(commit(producer.session))


@pytest.mark.parametrize("refuse", [lambda link, error: link.refuse(error), refuse_over_link_route])
@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("qd:no-route-to-dest", jmsish.JMSError),
        ("amqp:resource-limit-exceeded", jmsish.JMSError),
        ("amqp:precondition-failed", jmsish.UnsupportedFeatureError),
        ("amqp:unauthorized-access", jmsish.JMSSecurityError),
    ],
)
def test_only_a_final_refusal_means_no_transactions(refuse, condition, expected):
    peer = Router()
    peer.answer_attach = lambda link: refuse(link, AmqpError(condition, "refused"))
    with pytest.raises(jmsish.JMSError) as raised:
        peer.session()
    assert type(raised.value) is expected
