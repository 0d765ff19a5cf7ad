"""Recognises when ActiveMQ Classic may have shown only the first part of a queue. It gives no sign of that itself."""

from __future__ import annotations

from itertools import islice

import jmsish

# Classic's defaults for maxBrowsePageSize and maxPageSize.
_BROWSE_LIMIT = 400
_PAGE_SIZE = 200


def describe_early_end(
    connection: jmsish.Connection, queue: jmsish.Queue, selector: str | None, count: int
) -> str | None:
    """Return a remark if a browser that has ended after ``count`` messages may have missed some."""
    if connection.metadata.profile.name != "activemq":
        return None
    if count == _BROWSE_LIMIT:
        return (
            f"{queue} may have more messages: ActiveMQ Classic can stop at its maxBrowsePageSize, "
            f"which is {_BROWSE_LIMIT} by default"
        )
    if not selector:
        return None
    with connection.create_session() as session, session.create_browser(queue) as browser:
        if next(islice(browser, _PAGE_SIZE, None), None) is None:
            return None
    return f"{queue} may have more matches: ActiveMQ Classic can apply a selector to only the first messages"
