"""A router's policy covers a broker's management node behind a link route."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

import jmsish
from jmsish.testing import RouterNetwork
from tests.support.broker.policies import config


@pytest.mark.parametrize("create", ["create_producer", "create_consumer"])
@pytest.mark.parametrize("flags", [{}, {"may_manage": True}, {"may_manage": False}])
def test_routed_management_needs_may_manage(create: str, flags: dict[str, bool]) -> None:
    policy = config(sources=["*"], targets=["*"], **flags)
    with (
        jmsish.EmbeddedBroker() as broker,
        RouterNetwork("INT.A", routes={"$management": ("INT.A", broker.url)}, configs={"INT.A": policy}) as network,
        jmsish.connect(network["INT.A"].url) as connection,
        nullcontext() if flags.get("may_manage", True) else pytest.raises(jmsish.JMSSecurityError),
    ):
        getattr(connection.create_session(), create)(jmsish.Queue("$management"))
