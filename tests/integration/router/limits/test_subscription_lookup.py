"""A router's policy covers the lookup of a subscription by name."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

import jmsish
from jmsish.testing import RouterNetwork
from tests.support.broker.policies import config


@pytest.mark.parametrize("router", ["EA1", "INT.A"])
@pytest.mark.parametrize("is_permitted", [True, False])
def test_unsubscribe_needs_permission_for_the_topic(router: str, is_permitted: bool) -> None:
    with jmsish.EmbeddedBroker() as broker:
        with jmsish.connect(broker.url, client_id="shop") as connection:
            connection.create_session().create_durable_consumer(jmsish.Topic("work.news"), "audit")
        policy = config(sources=["work.news" if is_permitted else "work.other"])
        with RouterNetwork("EA1-INT.A", routes={"work.": ("INT.A", broker.url)}, configs={router: policy}) as network:
            with jmsish.connect(network[router].url, client_id="shop") as connection:
                with nullcontext() if is_permitted else pytest.raises(jmsish.JMSSecurityError):
                    connection.create_session().unsubscribe("audit")
        assert len(broker.subscriptions()) == (0 if is_permitted else 1)
