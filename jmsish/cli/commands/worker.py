"""`jmsish worker`: import a Worker and run it."""

from __future__ import annotations

import argparse
import importlib
import logging
import os
import sys
import traceback
from types import ModuleType

import jmsish
from jmsish.cli.errors import CommandError, UsageError
from jmsish.cli.output import log_to_stderr, mask_secrets
from jmsish.cli.parsing import OneLineParser

EPILOG = """\
examples:
  jmsish worker billing                 run the object named "worker" in billing.py
  jmsish worker shop.tasks:invoices

Modules are also searched for in the current directory. On SIGTERM or Ctrl-C, the running handlers finish and the
command exits with status 0. A second signal ends it immediately, and the broker redelivers uncommitted messages.
"""


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Import a jmsish.Worker or jmsish.aio.Worker, and run it until it is stopped.", EPILOG)
    parser.add_argument("worker", metavar="MODULE[:NAME]", help="the module and variable (default name: worker)")


def run(arguments: argparse.Namespace) -> int:
    worker = load_worker(arguments.worker)
    with log_to_stderr(None if logging.getLogger("jmsish").hasHandlers() else "info"):
        if isinstance(worker, jmsish.Worker):
            worker.run()
        else:
            import asyncio  # slow to import, and a threaded worker does not need it

            asyncio.run(worker.run())
    return 0


def load_worker(reference: str) -> jmsish.Worker | jmsish.aio.Worker:
    module_name, _, name = reference.partition(":")
    name = name or "worker"
    if module_name.endswith(".py") or not all(part.isidentifier() for part in module_name.split(".")):
        raise UsageError(f"invalid module name {module_name!r}: expected a form such as shop.tasks:worker")
    module = import_application(module_name)
    if not hasattr(module, name):
        raise UsageError(f"module {module_name!r} has no variable {name!r}: name the worker with MODULE:NAME")
    worker = getattr(module, name)
    if not isinstance(worker, (jmsish.Worker, jmsish.aio.Worker)):
        raise UsageError(f"{module_name}:{name} has type {type(worker).__name__}: expected a jmsish.Worker")
    return worker


def import_application(name: str) -> ModuleType:
    """Import the user's module. An error in its code gets a traceback, because one line would not locate it."""
    sys.path.insert(0, os.getcwd())
    try:
        return importlib.import_module(name)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise
        print(mask_secrets("".join(traceback.format_exception(error))), end="", file=sys.stderr)
        raise CommandError(f"cannot import module {name!r}; see the traceback above") from None
