"""Streamed message bodies: file-like access to a received body, and non-blocking reads from a source to send."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator
from io import BytesIO
from types import TracebackType
from typing import Any

from jmsish._api.streams import MAX_CHUNK_BYTES, check_chunk, read_chunks
from jmsish.client.streams import StreamedBody
from jmsish.message import BytesMessage
lazy from jmsish.aio.session import Session


class BodyFile:
    """A message body that may still be arriving. It can be read once, from the start.

    Reads wait for data and may return fewer bytes than requested. They raise if the connection fails.
    """

    def __init__(self, session: Session, body: StreamedBody | BytesIO) -> None:
        self._session = session
        self._body = body
        self.closed = False
        """Whether the file is closed."""

    def readable(self) -> bool:
        """Return True."""
        return True

    async def read(self, size: int = -1) -> bytes:
        """Wait for data and return up to ``size`` bytes, or all if it is negative. Return no bytes at the end."""
        if self.closed:
            raise ValueError("the file is closed")
        if isinstance(self._body, BytesIO):
            return self._body.read(size)
        if size is None or size < 0:
            return b"".join([chunk async for chunk in self])
        return await self._take(self._body, size)

    async def _take(self, body: StreamedBody, size: int) -> bytes:
        async with self._session._exclusive:
            driver = self._session._driver
            while size:
                chunk = driver.call(body.take, size)
                driver.flush_soon()
                if chunk is not None:
                    return chunk
                await driver.run(body.wait(), cancellable=True)
        return b""

    async def readinto(self, buffer: Any) -> int:
        """Wait for data and copy it into ``buffer``. Return the number of bytes, or 0 at the end."""
        # A traceback can keep this frame alive, and an unreleased view would stop the caller from resizing the buffer.
        with memoryview(buffer).cast("B") as view:
            chunk = await self.read(len(view))
            view[: len(chunk)] = chunk
        return len(chunk)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while chunk := await self.read(MAX_CHUNK_BYTES):
            yield chunk

    async def __aenter__(self) -> BodyFile:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the file and skip the unread data. Closing again has no effect."""
        if not self.closed:
            self.closed = True
            if isinstance(self._body, StreamedBody):
                self._session._driver.call(self._body.close)
                self._session._driver.flush_soon()


def open_body(session: Session, message: BytesMessage) -> BodyFile:
    """Return the body of a received message as a file."""
    body = getattr(message._source, "streamed_body", None)
    if body is None:
        return BodyFile(session, BytesIO(message._buffer()))
    body.open()
    return BodyFile(session, body)


async def read_chunks_async(stream: Any, size: int) -> AsyncIterator[Any]:
    """Yield the chunks of a file or iterable. A blocking source is read in a thread."""
    read = getattr(stream, "read", None)
    if read is not None and inspect.iscoroutinefunction(read):
        while chunk := check_chunk(await read(size)):
            yield chunk
    elif read is None and hasattr(stream, "__aiter__"):
        async for chunk in stream:
            yield chunk
    else:
        chunks = read_chunks(stream, size)
        while (chunk := await asyncio.to_thread(next, chunks, chunks)) is not chunks:
            yield chunk
