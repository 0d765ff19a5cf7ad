"""Send and receive a large file without loading it into memory.

The receiver uses a transaction, so an interrupted download is redelivered. On most third-party brokers, the receiver
buffers the whole message; see docs/how-to/sending.md.

Usage: python examples/stream_file.py [amqp://host]
"""

from __future__ import annotations

import hashlib
import random
import shutil
import sys
import tempfile
import uuid
from pathlib import Path

import jmsish

SIZE = 12_000_000
STREAM_THRESHOLD = 1 << 20
"""Messages above this size in bytes can be read while they arrive."""


def send_file(url: str, queue: str, path: Path) -> None:
    """Send the file, with its name in a property."""
    with jmsish.connect(url) as connection, connection.create_session() as session, path.open("rb") as file:
        producer = session.create_producer(session.create_queue(queue))
        producer.send(stream=file, properties={"name": path.name})


def receive_file(url: str, queue: str, folder: Path) -> Path:
    """Write one file to the folder, then commit."""
    with jmsish.connect(url, stream_threshold=STREAM_THRESHOLD, prefetch=1) as connection:
        with connection.create_session(transacted=True) as session, session.transaction():
            message = session.create_consumer(session.create_queue(queue)).receive(timeout=10)
            assert isinstance(message, jmsish.BytesMessage), "no file arrived"
            path = folder / Path(str(message.properties["name"])).name  # ignore any directory in the name
            with message.open() as body, path.open("wb") as file:
                shutil.copyfileobj(body, file)
            return path


def demonstrate(url: str) -> None:
    queue = f"files-{uuid.uuid4().hex[:8]}"
    with tempfile.TemporaryDirectory() as directory:
        outbox, inbox = Path(directory, "outbox"), Path(directory, "inbox")
        outbox.mkdir()
        inbox.mkdir()
        original = outbox / "film.bin"
        original.write_bytes(random.Random(7).randbytes(SIZE))
        send_file(url, queue, original)
        copy = receive_file(url, queue, inbox)
        same = digest(original) == digest(copy)
        print(f"  {copy.name}: {copy.stat().st_size:,} bytes, {'identical' if same else 'different'} content")
        assert same


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
