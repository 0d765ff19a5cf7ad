"""The redelivery workaround for ActiveMQ Classic.

Classic does not requeue a message that is released or rolled back. It sends the message to the same link again, behind
any others that it has already assigned to that link. With a backlog, returning messages therefore reorders them.

Since they would come back to the same consumer anyway, the client does not return them until the consumer closes. It
keeps its prefetch buffer and puts failed messages back at the front. A message that was accepted in a transaction can
no longer be kept, so a transacted session sends its acceptances only at the commit.
"""

from __future__ import annotations

from jmsish.client.interfaces import ConnectionContext
from jmsish.engine.link import Link
from jmsish.profiles.profile import REQUEUES


def needs_local_redelivery(connection: ConnectionContext, link: Link) -> bool:
    """Return whether a consumer must redeliver from its own buffer. It cannot if its bodies may be streamed."""
    return (
        connection.profile.name == "activemq"
        and not connection.options.stream_threshold
        and REQUEUES not in link.remote_offered_capabilities
    )
