"""A transacted session with the client and the embedded broker on Qpid Proton.

    python examples/proton_engine.py [amqp://host]

docs/how-to/proton.md says how to install Proton. Set PN_TRACE_FRM=1 to see Proton's own frame trace.
"""

import sys
import uuid

import jmsish

try:
    import proton
except ImportError:
    sys.exit("This example needs Proton: pip install '.[proton]', or without a compiler, see docs/how-to/proton.md")

from jmsish.proton import from_proton, to_proton


def run(url: str) -> None:
    with jmsish.connect(url, engine="proton") as connection, connection.create_session(transacted=True) as session:
        print(f"connected with the {connection.engine} engine")
        queue = session.create_queue(f"orders-{uuid.uuid4().hex[:8]}")
        producer = session.create_producer(queue)
        producer.send("order 1")
        producer.send(from_proton(proton.Message("order 2")))  # A message built by existing Proton code.
        session.commit()

        consumer = session.create_consumer(queue)
        assert consumer.receive(timeout=5) is not None
        session.rollback()
        print("rolled back order 1")

        for expected in (("order 1", True), ("order 2", False)):
            message = consumer.receive(timeout=5)
            assert message is not None and (message.body, message.jms_redelivered) == expected
            print(f"received {to_proton(message).body}, redelivered: {message.jms_redelivered}")
        session.commit()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        run(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker(engine="proton") as broker:
            run(broker.url)
