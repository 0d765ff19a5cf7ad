"""With ``-X lazy_imports=all``, an import statement loads nothing until its name is used."""

import subprocess
import sys

import pytest

from jmsish.conformance import scenarios

INSTRUMENTED = """
import asyncio, jmsish, jmsish.aio, jmsish.otel

async def main(url):
    async with jmsish.aio.connect(url) as connection:
        print(type(await connection.create_session()).__name__)

jmsish.otel.instrument()
with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
    print(type(connection.create_session()).__name__)
    asyncio.run(main(broker.url))
"""


def run_lazily(program):
    return subprocess.check_output([sys.executable, "-X", "lazy_imports=all", "-c", program], text=True).split()


def test_all_conformance_scenarios_are_listed_in_their_order():
    names = run_lazily("from jmsish.conformance import scenarios; print(*(each.name for each in scenarios()))")
    assert names == [each.name for each in scenarios()]


def test_instrumented_connections_have_traced_sessions():
    pytest.importorskip("opentelemetry.trace")
    assert run_lazily(INSTRUMENTED) == ["TracedSession", "TracedSession"]
