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
    """Write one file to the folder, then commit. Dead-letter any message before it that is not a file."""
    with jmsish.connect(url, stream_threshold=STREAM_THRESHOLD, prefetch=1) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(queue)
        while True:
            with session.transaction():
                message = consumer.receive(timeout=10)
                if message is None:
                    raise TimeoutError("no file arrived")
                if isinstance(message, jmsish.BytesMessage):
                    return save(message, folder)
                session.create_producer(f"{queue}.dead").send(message, message_id=message.jms_message_id)


def save(message: jmsish.BytesMessage, folder: Path) -> Path:
    """Write the body to a file, which gets its name only when it is complete."""
    name = Path(str(message.properties.get("name", ""))).name  # ignore any directory in the name
    if name in ("", ".."):
        name = uuid.uuid4().hex
    with tempfile.TemporaryDirectory(dir=folder) as directory:
        download = Path(directory, name)
        with message.open() as body, download.open("wb") as file:
            shutil.copyfileobj(body, file)
        return download.replace(folder / name)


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
