"""The broker settings that `jmsish doctor` names, by profile. The manual's pages on brokers have all of them."""

from __future__ import annotations

from jmsish.cli.doctor.findings import FAILED, MISSING
from jmsish.conformance.registry import Scenario
from jmsish.conformance.stage import Stage
from jmsish.errors import UnsupportedFeatureError

BLOCKED = "blocked"
"""The result of a trial that timed out, for looking up advice."""

_DELAY_ON_BROKER_J = "set holdOnPublishEnabled on the queue; a delay ends up to housekeepingCheckPeriod (30 s) late"

ADVICE = {
    ("activemq", "delay", FAILED): 'Classic ignores delays unless <broker> has schedulerSupport="true"',
    ("activemq", "OpenWire", MISSING): "add transport.transformer=jms to the URI of the AMQP transportConnector",
    ("artemis", "send", BLOCKED): "Artemis blocks sends while its disk is fuller than max-disk-usage (default: 90%)",
    ("artemis", "send", MISSING): "or set auto-create-addresses and auto-create-queues for jmsish.check.#",
    ("broker-j", "send", BLOCKED): "Broker-J blocks sends above store.filesystem.maxUsagePercent (default: 90)",
    ("broker-j", "send", MISSING): "or give the virtual host nodeAutoCreationPolicies",
    ("broker-j", "delay", FAILED): _DELAY_ON_BROKER_J,
    ("broker-j", "delay", MISSING): _DELAY_ON_BROKER_J,
}
"""The setting to look at, by profile, trial and result."""

_MORE = 'the manual has more, under "Settings to make" on its page'

UNCHECKED = {
    "activemq": "strictOrderDispatch (order after a restart) and maxPageSize (selectors and groups behind a backlog), "
    "in every policyEntry; a heap for that many messages of each queue; transport.tcpNoDelay=true (fast commits); "
    f'sendFailIfNoSpace and advisorySupport (queue limits); {_MORE} "ActiveMQ Classic"',
    "artemis": "a dead-letter-address for every address; no redelivery-delay (order after a rollback); "
    "address-full-policy (queue limits); exclusive queues (message groups across processes); "
    f'a grouping-handler (message groups in a cluster); {_MORE} "Artemis"',
    "broker-j": "overflowPolicy (queue limits); alternateBinding and maximumDeliveryAttempts (dead letters); "
    'messageGroupType (message groups); the manual has more, under "Qpid Broker-J" on its page "Supported brokers"',
    "dispatch": "link routes, also for $coordinator; maxFrameSize on the router's connector, and prefetch=1 in the "
    f'client (messages above 16 KiB); the broker\'s profile in the client; {_MORE} "Routers"',
    "rabbitmq": "x-dead-letter-exchange on every quorum queue; x-overflow=reject-publish with a length limit; "
    f'{_MORE} "RabbitMQ"',
    "servicebus": "the lock duration (a rolled-back message stays locked, so later ones overtake it; "
    "an expired lock can repeat a transaction's sends)",
}
"""Settings that matter, but that no trial can observe."""


def _openwire(stage: Stage) -> None:
    """Classic adds a JMS annotation to a message only if it converts it, which OpenWire consumers need."""
    session = stage.connect(jms_annotations=False).create_session()
    session.create_producer(stage.queue()).send("m1")
    (message,) = stage.expect(session.create_consumer(stage.queue()), "m1")
    if "x-opt-jms-dest" not in message.annotations:
        raise UnsupportedFeatureError("Java clients on tcp:// receive jmsish's messages as undecoded AMQP bytes")


EXTRA_TRIALS = {"activemq": (Scenario("OpenWire", "messages are converted for Java clients on tcp://", _openwire),)}
