"""Engine events: tuples of an event type and its arguments, reported in frame order."""

from __future__ import annotations

from typing import Any

Event = tuple[Any, ...]

OPENED = 0
"""No arguments. The peer's open arrived and is available as ``engine.remote``."""
CLOSED = 1
"""``error``. The peer's close arrived; respond with ``engine.close()``."""
BEGUN = 2
"""``session``. The peer's begin arrived. Accept it unless ``session.local_open`` is already true."""
ENDED = 3
"""``session, error``. The peer ended the session, or the engine did after a protocol error."""
ATTACHED = 4
"""``link``. The peer's attach arrived. Attach or refuse it unless ``link.attached`` is already true."""
DETACHED = 5
"""``link, closed, error``. The peer detached the link, or the engine did after a protocol error."""
FLOWED = 6
"""``link, properties``. A flow arrived. The properties are its own; the link may already reflect a later flow."""
DELIVERED = 7
"""``link, delivery``. A complete message arrived."""
ABORTED = 8
"""``link, delivery``. The sender aborted an incoming delivery."""
DISPOSED = 9
"""``session, deliveries, state, settled, sender_role``. A disposition for unsettled deliveries arrived."""
FAILED = 10
"""``error``. The connection failed. This is the last event."""
AUTHENTICATED = 11
"""``identity, mechanism``. A server's SASL exchange succeeded."""
OVERSIZE = 12
"""``link, delivery``. A delivery exceeded the link's max-message-size. Its data is discarded."""
OVERSIZE_ENDED = 13
"""``link, delivery``. A later frame completed an oversize delivery, or reached the discard limit."""
PARTIAL = 14
"""``link, delivery``. An incomplete delivery passed the link's streaming threshold."""
ARRIVED = 15
"""``link, delivery``. An incoming stream received its last frame, or a frame that its reader was waiting for."""
SENT = 16
"""``link, delivery``. The queued part of an outgoing stream was written."""
SASL_DEFERRED = 17
"""``step``. Call ``step()`` without holding a lock, and pass its result to ``engine.resume_sasl``."""
SASL_DECIDED = 18
"""``verdict``. Authentication has finished. ``engine.resume_sasl(verdict)`` notifies the peer, now or later."""
MISSED = 19
"""``session, where, state``. Transactional work was discarded on the closed link or session described by ``where``."""

NAMES = (
    "OPENED", "CLOSED", "BEGUN", "ENDED", "ATTACHED", "DETACHED", "FLOWED", "DELIVERED", "ABORTED", "DISPOSED",
    "FAILED", "AUTHENTICATED", "OVERSIZE", "OVERSIZE_ENDED", "PARTIAL", "ARRIVED", "SENT",
    "SASL_DEFERRED", "SASL_DECIDED", "MISSED",
)  # fmt: skip
"""Event names by type, for logs and traces."""
