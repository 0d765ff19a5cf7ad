"""File-like access to streamed message bodies."""

from __future__ import annotations

import io
from typing import Any

from jmsish.client.streams import StreamedBody
from jmsish.message import BytesMessage
lazy from jmsish.sync.session import Session


class BodyFile(io.RawIOBase):
    """A message body that may still be arriving. It can be read once, from the start.

    Reads wait for data and may return fewer bytes than requested. They raise if the connection fails.
    """

    def __init__(self, session: Session, body: StreamedBody) -> None:
        super().__init__()
        self._session = session
        self._body = body

    def __del__(self) -> None:
        """Skip the inherited close: it takes a lock, and a finalizer can interrupt the lock's holder."""

    def readable(self) -> bool:
        """Return True."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Wait for data and copy it into ``buffer``. Return the number of bytes, or 0 at the end."""
        if self.closed:
            raise ValueError("the file is closed")
        session = self._session
        # A traceback can keep this frame alive, and an unreleased view would stop `read` from resizing its buffer.
        with memoryview(buffer).cast("B") as view, session._exclusive:
            driver, chunk = session._driver, b""
            while view and not chunk:
                taken = driver.step(self._body.take, len(view))
                if taken is None:
                    driver.run(self._body.wait())
                else:
                    chunk = taken
                    driver.flush_soon()
                    break
            view[: len(chunk)] = chunk
        return len(chunk)

    def close(self) -> None:
        """Close the file and skip the unread data. Closing again has no effect."""
        if not self.closed:
            super().close()
            self._session._driver.defer(self._body.close)  # deferred, because a wrapper's finalizer may be the caller


def open_body(session: Session, message: BytesMessage) -> io.RawIOBase | io.BytesIO:
    """Return the body of a received message as a file."""
    body = getattr(message._source, "streamed_body", None)
    if body is None:
        return io.BytesIO(message._buffer())
    body.open()
    return BodyFile(session, body)
