"""The exceptions that the client derives from a stored error."""

from jmsish.client.errors import as_connection_lost
from jmsish.errors import ConnectionLostError, JMSSecurityError


def test_error_that_ends_a_connection_has_both_classes():
    reason = JMSSecurityError("the token has expired", scope="connection", condition="amqp:unauthorized-access")
    reason.__cause__ = OSError("reset")
    lost = as_connection_lost(reason)
    assert isinstance(lost, ConnectionLostError) and isinstance(lost, JMSSecurityError)
    assert (str(lost), lost.condition, lost.__cause__) == (str(reason), reason.condition, reason.__cause__)
    assert lost.outcome_unknown is False
    assert type(reason) is JMSSecurityError
