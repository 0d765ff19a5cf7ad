"""Commits without awaiting the outcomes of sends, to measure that wait. This can lose messages on Artemis."""

from tests.bench.clients import jmsish_sync


class Program(jmsish_sync.Program):
    def __init__(self, url, profiler=None):
        super().__init__(f"{url}?jms.profile=jmsish", profiler)


if __name__ == "__main__":
    Program.serve()
