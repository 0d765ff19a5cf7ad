"""A timeout in the URL takes precedence over the general timeout of a template or worker."""

import pytest

from jmsish.app.settings import ConnectionSettings
from jmsish.options import parse_url


@pytest.mark.parametrize(
    ("url", "option", "seconds"),
    [
        ("vm://a?jms.sendTimeout=-1", "send_timeout", None),
        ("vm://a?jms.prefetch=1&jms.requestTimeout=60000", "request_timeout", 60),
        ("vm://a?jms.close%5Ftimeout=60", "close_timeout", 60),
        ("vm://a?transport.connectTimeout=15000", "connect_timeout", 15),
        ("failover:(vm://a?jms.closeTimeout=60000,vm://b)", "close_timeout", 60),
        ("failover:(vm://a)?failover.nested.jms.closeTimeout=60000", "close_timeout", 60),
        ("vm://a?jms.sendTimeout=-1", "close_timeout", 3),
        ("vm://a?jms.clientID=jms.sendTimeout=1", "send_timeout", 3),
    ],
)
def test_only_a_timeout_that_the_url_does_not_name_is_replaced(url, option, seconds):
    target = parse_url(url, **ConnectionSettings(url, 3, {}).keywords)
    assert getattr(target.alternatives[0].options, option) == seconds
