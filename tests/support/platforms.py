"""Marks for tests that cannot apply on every platform, and portable ways to signal a thread or a process."""

import _thread
import os
import signal
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
import uuid
from pathlib import Path

import pytest

from jmsish.app.stacks import read_stack

WINDOWS = sys.platform == "win32"
FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
TERMINATE = signal.SIGBREAK if WINDOWS else signal.SIGTERM
"""The signal with which a supervisor asks a process to stop."""


def _can_create_symlinks():
    with tempfile.TemporaryDirectory() as directory:
        link = Path(directory, "link")
        try:
            link.symlink_to(directory)
        except OSError:
            return False
        return link.is_symlink()  # Wine reports success without creating one


needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="Windows has no fork")
needs_permission_bits = pytest.mark.skipif(WINDOWS, reason="Windows has no POSIX permissions")
measures_resident_memory = pytest.mark.skipif(
    sys.platform != "linux" or FREE_THREADED,
    reason="reads /proc, and assumes glibc's malloc, which the free-threaded build replaces with one that keeps more",
)
needs_symlinks = pytest.mark.skipif(not _can_create_symlinks(), reason="this user cannot create symbolic links")


class PythonProcess(subprocess.Popen):
    """A Python child process to which ``send_signal`` and ``terminate`` deliver a signal on Windows too.

    Windows sends Ctrl-C and Ctrl-Break through a console, which the tests may not have or may share with the user. So
    there, the child raises the signal itself when a file tells it to.
    """

    def __init__(self, arguments, **options):
        if WINDOWS:
            self._request = Path(tempfile.gettempdir(), f"jmsish-signal-{uuid.uuid4().hex}")
            arguments = [Path(__file__).with_name("signal_relay.py"), self._request, *arguments]
        else:  # a background job inherits SIG_IGN
            options["preexec_fn"] = lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)
        super().__init__([sys.executable, *arguments], **options)

    def send_signal(self, number):
        if not WINDOWS:
            super().send_signal(number)
        elif self.poll() is None:
            draft = self._request.with_suffix(".new")
            draft.write_text(str(int(number)))
            draft.replace(self._request)

    def terminate(self):
        self.send_signal(TERMINATE)


def interrupt_when_blocked(*functions, interrupt=_thread.interrupt_main):
    """Raise KeyboardInterrupt in the main thread once it stands still inside a function with one of these names.

    Like Ctrl-C on Windows, ``interrupt_main`` does not end the system call that the thread is in.
    """

    def find_position():
        frames = read_stack(threading.main_thread().ident)
        is_inside = any(each.f_code.co_name in functions for each in frames)
        # Starting a thread, including the watcher, also blocks in a function named `wait`.
        is_starting = any(each.f_code is threading.Thread.start.__code__ for each in frames)
        return (frames[0], frames[0].f_lasti) if is_inside and not is_starting else None

    def watch():
        position = None
        while position is None or find_position() != position:
            position = find_position()
            time.sleep(0.02)
        interrupt()

    threading.Thread(target=watch, daemon=True).start()
