"""A command imports only what it needs."""

import subprocess
import sys

PROGRAM = """
import contextlib, sys
from jmsish.cli.main import main
for command in ("", *"send receive browse move list purge top bind freeze topology check doctor".split()):
    with contextlib.suppress(SystemExit):
        main([*command.split(), "--help"])
    unwanted = {"asyncio", "jmsish.broker", "jmsish.cli.commands.broker"} & sys.modules.keys()
    assert not unwanted, (command, unwanted)
"""


def test_client_commands_import_neither_broker_nor_asyncio():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
