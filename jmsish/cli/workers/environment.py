"""Keeps the application from breaking the supervisor, and passes on what the supervised processes must inherit.

The supervisor imports the application in order to report a mistake once, and to log as the application does.
"""

from __future__ import annotations

import os
import socketserver
import sys
import threading
import time
from contextlib import suppress

from jmsish.cli.errors import UsageError
from jmsish.cli.workers.lifecycle import EXIT_SECONDS

_GREEN_LIBRARIES = {"gevent.monkey": "is_module_patched", "eventlet.patcher": "is_monkey_patched"}


def refuse_green_threads() -> None:
    for name, function in _GREEN_LIBRARIES.items():
        if name in sys.modules and getattr(sys.modules[name], function)("socket"):
            raise UsageError(
                f"--processes cannot be used with {name.partition('.')[0]}, because its monkey-patching replaces the "
                "sockets and threads that watch the processes: run several commands without --processes"
            )


def pass_on_streams() -> None:
    """Give the processes standard streams like this one's."""
    if getattr(sys.__stdout__, "write_through", False):  # python -u, which multiprocessing does not pass on
        os.environ["PYTHONUNBUFFERED"] = "1"
    # A pipe would get the number of a closed stream, and a process would then print into it.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)


def close_servers() -> bool:
    """Close the servers that threads run here, such as prometheus-client's. Return whether there were any."""
    targets = [getattr(thread, "_target", None) for thread in threading.enumerate()]
    servers = [getattr(each, "__self__", None) for each in targets if getattr(each, "__name__", "") == "serve_forever"]
    closable = [server for server in servers if isinstance(server, socketserver.BaseServer)]
    for server in closable:
        server.shutdown()
        server.server_close()
    return bool(closable)


def limit_exit(status: int) -> None:
    """Keep the application's threads from holding up this process's exit for good."""

    def exit_later() -> None:
        threading.main_thread().join()  # returns when the interpreter begins to wait for the other threads
        time.sleep(EXIT_SECONDS)
        os._exit(status)

    if any(not thread.daemon and thread is not threading.current_thread() for thread in threading.enumerate()):
        with suppress(RuntimeError):  # out of threads
            threading.Thread(target=exit_later, name="jmsish exit", daemon=True).start()
