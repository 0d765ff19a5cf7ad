"""Plain, shared and durable subscriptions, a selector and a queue browser.

A newsroom publishes stories. A reader gets all of them, two translators divide them, and an archive collects the sports
stories that were published while it was disconnected.

Usage: python examples/subscriptions.py [amqp://host]
"""

from __future__ import annotations

import sys
import uuid
from collections.abc import Iterable

import jmsish

STORIES = [("sports", "a draw"), ("weather", "rain"), ("sports", "a win"), ("weather", "sun")]


def publish(session: jmsish.Session, topic: jmsish.Topic, stories: Iterable[tuple[str, str]]) -> None:
    with session.create_producer(topic) as producer:
        for section, text in stories:
            producer.send(text, properties={"section": section})


def drain(consumer: jmsish.MessageConsumer) -> list[str]:
    """Return the bodies of the messages that are available now."""
    bodies = []
    while (message := consumer.receive(timeout=0)) is not None:
        bodies.append(str(message.body))
    return bodies


def demonstrate(url: str) -> None:
    suffix = uuid.uuid4().hex[:8]
    archive_id = f"archive-{suffix}"
    with jmsish.connect(url) as connection, connection.create_session() as session:
        news = session.create_topic(f"news-{suffix}")

        # Durable: the subscription belongs to the client ID and outlives the connection.
        archived: list[str] = []
        update_archive(url, archive_id, news, archived)

        # Plain: the consumer gets every message published while it is open.
        reader = session.create_consumer(news)
        # Shared: each message goes to one of the consumers that use this name.
        translators = [session.create_shared_consumer(news, f"translators-{suffix}") for _ in range(2)]
        publish(session, news, STORIES)

        read = drain(reader)
        print(f"  the reader got {len(read)} stories")
        translated = [text for translator in translators for text in drain(translator)]
        print(f"  the translators got {len(translated)} between them")
        update_archive(url, archive_id, news, archived)
        print(f"  the archive reconnected and got {archived}")
        assert read == [text for _, text in STORIES]
        assert sorted(translated) == sorted(read)
        assert archived == ["a draw", "a win"]

        browse_queue(session, session.create_queue(f"letters-{suffix}"))
    delete_archive(url, archive_id)


def update_archive(url: str, client_id: str, news: jmsish.Topic, archived: list[str]) -> None:
    """Create or resume the durable subscription, and add its messages to the archive."""
    with jmsish.connect(url, client_id=client_id) as connection:
        # The default mode would acknowledge a story before it is saved.
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
        consumer = session.create_durable_consumer(news, "archive", "section = 'sports'")
        while (message := consumer.receive(timeout=0)) is not None:
            archived.append(str(message.body))
            message.acknowledge()


def delete_archive(url: str, client_id: str) -> None:
    """Unsubscribe, or the broker would keep collecting messages."""
    with jmsish.connect(url, client_id=client_id) as connection, connection.create_session() as session:
        session.unsubscribe("archive")
        try:
            session.unsubscribe("archive")
        except jmsish.InvalidDestinationError as error:
            print(f"  deleted: {error}")


def browse_queue(session: jmsish.Session, letters: jmsish.Queue) -> None:
    """List the urgent messages without consuming them."""
    producer = session.create_producer(letters)
    for number in range(1, 4):
        producer.send(f"letter {number}", properties={"urgent": number == 2})
    with session.create_browser(letters, "urgent = TRUE") as browser:
        print(f"  urgent: {[message.body for message in browser]}")
    with session.create_consumer(letters) as consumer:
        assert drain(consumer) == ["letter 1", "letter 2", "letter 3"]


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
