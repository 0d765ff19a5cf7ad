"""Send every message case to Qpid JMS, which describes what it received and sends a copy back."""

from __future__ import annotations

import json
import subprocess
import tempfile
from dataclasses import dataclass, field
from typing import Any

import jmsish
from tests.interop import fetch
from tests.interop.message_cases import Case, Description, cases, describe
from tests.interop.support import PEERS, TIMEOUT

UNCHANGED = {case.name: case for case in cases()}
SERIALISED = "serialised"
RESENT = {SERIALISED: "serialised-again"}
"""Cases whose reply is sent to Java a second time, and the name used for that."""
OUT, BACK = "matrix.out", "matrix.back"
CASES = {**UNCHANGED, SERIALISED: Case(SERIALISED, lambda session: session.create_object_message(["a", 1]))}


class ConnectionClosed(Exception):
    """The broker closed the connection while the named case was being sent."""


@dataclass
class RoundTrip:
    """The description of each case at each stage."""

    sent: dict[str, Description] = field(default_factory=dict)
    java: dict[str, Any] = field(default_factory=dict)
    returned: dict[str, Description] = field(default_factory=dict)
    refused: list[str] = field(default_factory=list)
    """The cases that the broker rejected or does not support."""


def run_round_trip(url: str, prefix: str = "") -> RoundTrip:
    """Run all cases through a broker. Qpid JMS puts `prefix` before queue names."""
    command = [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "MatrixPeer.java"), "MatrixPeer"]
    trip = RoundTrip()
    # A pipe would fill up, because the output is read only at the end.
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        with jmsish.connect(url) as connection:
            session = connection.create_session()
            # Create the queues first: some brokers would not create them for the address that Java uses.
            producer = session.create_producer(session.create_queue(OUT))
            consumer = session.create_consumer(session.create_queue(BACK))
            arguments = [*command, url, prefix + OUT, prefix + BACK]
            peer = subprocess.Popen(arguments, stdout=output, stderr=errors)
            try:
                _send_and_receive(session, producer, consumer, trip)
                peer.wait(60)
            finally:
                peer.kill()
                peer.wait()
        errors.seek(0)
        assert peer.returncode == 0, errors.read().decode("ascii", "replace")[-3000:]
        output.seek(0)
        text = output.read().decode("ascii", "replace")
        # Java also reports destinations with the prefix.
        lines = (text.replace(prefix, "") if prefix else text).splitlines()
    trip.java = {line["case"]: line for line in map(json.loads, lines)}
    return trip


def _send_and_receive(
    session: jmsish.Session, producer: jmsish.MessageProducer, consumer: jmsish.MessageConsumer, trip: RoundTrip
) -> None:
    for case in CASES.values():
        message = case.message(session)
        try:
            producer.send(message, **case.options)
        except jmsish.SendRejectedError, jmsish.UnsupportedFeatureError:
            trip.refused.append(case.name)
            continue
        except jmsish.ConnectionLostError as lost:
            raise ConnectionClosed(case.name) from lost
        trip.sent[case.name] = describe(message)
    while len(trip.returned) < len(trip.sent) + len(RESENT):
        reply = consumer.receive(timeout=TIMEOUT)
        if reply is None:
            break
        name = reply.properties["case"]
        trip.returned[name] = describe(reply)
        if name in RESENT:
            reply.clear_properties()
            reply.properties["case"] = RESENT[name]
            producer.send(reply)
    producer.send("", properties={"case": "last"})
