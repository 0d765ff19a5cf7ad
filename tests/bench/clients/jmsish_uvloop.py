"""The asyncio API under uvloop."""

import uvloop

from tests.bench.clients import jmsish_aio


class Program(jmsish_aio.Program):
    runtime = uvloop


if __name__ == "__main__":
    Program.serve()
