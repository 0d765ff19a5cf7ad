"""Every type of body and property arrives equal on each broker, or the broker's page names the difference."""

import re
from typing import NamedTuple

import pytest

from jmsish import DeliveryMode
from tests.interop import fetch
from tests.interop.support import ROOT, extended, on_brokers
from tests.interop.value_table import carry

OTHER_RECEIVERS = "jmsish>(proton|qpid-jms)"


class Difference(NamedTuple):
    """Cases that arrive changed or not at all, and the words in which the broker's page says so."""

    route: str
    """A pattern for SENDER>RECEIVER."""
    cases: str
    """A pattern for the names of the cases."""
    words: str
    only_if_persistent: bool = False


# Qpid JMS cannot send these types.
TYPED_SENDERS = "(jmsish|proton)>.*"
CLASSIC_TRANSFORMER = [
    Difference(OTHER_RECEIVERS, "map-(emoji|nul)", "modified UTF-8 in a map's values"),
    Difference(OTHER_RECEIVERS, "json-emoji|labelled-.*-(emoji|nul)", "a persistent body with a text or JSON", True),
    Difference(TYPED_SENDERS, "property-bytes.*", "`bytes` become an escaped string"),
    Difference(TYPED_SENDERS, "property-symbol", "a `Symbol` a string"),
    Difference(TYPED_SENDERS, "property-u(byte|short|int|long)", "an unsigned integer a signed one"),
    Difference(TYPED_SENDERS, "property-decimal.*", "a decimal 0.0"),
]
CLASSIC_6_4_TRANSFORMER = [
    Difference(OTHER_RECEIVERS, "json-emoji|labelled-.*-(emoji|nul)", "UTF-8 in a non-persistent body"),
    Difference(".*", "map-key-(emoji|nul)", "replaces an emoji or NUL with U+FFFD"),
]
RABBITMQ = [
    Difference("jmsish>(pika|proton)", "no-body", "A message without a body arrives empty"),
    Difference("jmsish>pika", "(map|stream|object)-.*|text-none", "A dict, list, object or null text reaches them in"),
    Difference(OTHER_RECEIVERS, "property-(uuid|char)", "Other clients get a `UUID` or `Char`"),
    Difference("jmsish>pika", "property-(decimal.*|.*-infinite|.*-nan)", "drops decimal, infinite and NaN properties"),
    Difference("jmsish>pika", "property-timestamp", "cuts a `Timestamp` to seconds"),
    Difference("jmsish>pika", "property-ulong", "makes a `ULong` signed"),
    Difference("pika>jmsish", "property-nul", "turns a string with NUL into bytes"),
]

CLASSIC = ("classic", "classic-defaults")
RABBITMQ_QUEUES = ("rabbitmq:quorum", "rabbitmq:classic")
BROKERS = ("artemis", *CLASSIC, "broker-j", "broker-j-defaults", *RABBITMQ_QUEUES, "bundled")
ROUTES = ("jmsish>jmsish", "jmsish>proton", "proton>jmsish", "jmsish>qpid-jms", "qpid-jms>jmsish")
SPECIAL_ROUTES = dict.fromkeys(RABBITMQ_QUEUES, (*ROUTES, "jmsish>pika", "pika>jmsish"))
SPECIAL_ROUTES["broker-j-defaults"] = ("jmsish>jmsish",)  # The other clients are not set up for its login.
IN_CI = {("classic", "jmsish>jmsish"), ("rabbitmq:quorum", "jmsish>jmsish"), ("rabbitmq:classic", "pika>jmsish")}


def list_rows():
    for broker in BROKERS:
        for route in SPECIAL_ROUTES.get(broker, ROUTES):
            for mode in DeliveryMode:
                is_in_ci = (broker, route) in IN_CI and mode is DeliveryMode.PERSISTENT
                marks = () if is_in_ci else pytest.mark.extended
                yield pytest.param(broker, route, mode, marks=marks, id=f"{broker}-{route}-{mode.name.lower()}")


def check_route(server, route, mode, restarts=False):
    known = RABBITMQ if server.profile == "rabbitmq" else []
    if server.profile == "activemq" and server.is_recommended:
        known = CLASSIC_TRANSFORMER + (CLASSIC_6_4_TRANSFORMER if fetch.CLASSIC.startswith("6.4.") else [])
    patterns = [
        each.cases
        for each in known
        if re.fullmatch(each.route, route) and (mode is DeliveryMode.PERSISTENT or not each.only_if_persistent)
    ]
    differences = carry(server, *route.split(">"), mode, restarts)
    unnamed = {name: pair for name, pair in differences.items() if not re.fullmatch("|".join(patterns), name)}
    assert unnamed == {}
    if not fetch.OTHER_RELEASES:
        outdated = [each for each in patterns if not any(re.fullmatch(each, name) for name in differences)]
        assert outdated == []


@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
@pytest.mark.parametrize(("server", "route", "mode"), list(list_rows()), indirect=["server"])
def test_values_arrive_equal(server, route, mode):
    check_route(server, route, mode)


@on_brokers(*extended("artemis", *CLASSIC, "broker-j", "rabbitmq:quorum"))
def test_values_come_back_from_the_store(server):
    check_route(server, "jmsish>jmsish", DeliveryMode.PERSISTENT, restarts=True)


@pytest.mark.parametrize(
    ("page", "differences"),
    [("activemq-classic", CLASSIC_TRANSFORMER + CLASSIC_6_4_TRANSFORMER), ("rabbitmq", RABBITMQ)],
)
def test_page_names_each_difference(page, differences):
    text = " ".join((ROOT / f"docs/brokers/{page}.md").read_text(encoding="utf-8").split())
    assert [each.words for each in differences if each.words not in text] == []
