"""The threaded API on the Proton engine."""

import os

from tests.bench.clients.jmsish_sync import Program

if __name__ == "__main__":
    os.environ["JMSISH_ENGINE"] = "proton"
    Program.serve()
