"""Loads a broker's users file and reloads it when it changes."""

from __future__ import annotations

import logging
import os
import stat
from collections.abc import Callable, Mapping

from jmsish._util.textio import decode_text
from jmsish.broker.config.credentials import User
from jmsish.broker.config.users import parse_users
from jmsish.drivers.files import FileWatcher
from jmsish.drivers.piped_files import read_file

_log = logging.getLogger("jmsish.broker")


class UsersFile:
    """Passes the file's users to ``on_load``, initially and after each change. An empty path disables it."""

    def __init__(self, path: str, on_load: Callable[[Mapping[str, User]], None]) -> None:
        self._path = path
        self._on_load = on_load
        self._watcher = FileWatcher(path or None)
        self._is_unreadable = False
        self.reload()

    def reload(self) -> None:
        """Load the file unconditionally; raise ValueError if it is unreadable or invalid."""
        if not self._path:
            return
        self._watcher.changed()
        self._is_unreadable = False
        try:
            users = parse_users(decode_text(read_file(self._path)))
            mode = stat.S_IMODE(os.stat(self._path).st_mode)
        except OSError as error:
            self._is_unreadable = True
            raise ValueError(f"users_file {self._path!r}: {error.strerror or error}") from error
        except ValueError as error:
            raise ValueError(f"users_file {self._path!r}: {error}") from None
        if os.name == "posix" and mode & 0o077:  # Windows does not use these permission bits
            _log.warning("the users file %s is accessible to other users; restrict it with chmod 600", self._path)
        self._on_load(users)

    def refresh(self) -> None:
        """Reload the file if it has changed. If it is invalid, log a warning and keep the previous users."""
        has_changed = self._watcher.changed()
        # A read can succeed later without any change to the file, as after a shortage of descriptors or a chown.
        if not (has_changed or self._is_unreadable):
            return
        try:
            self.reload()
        except ValueError as error:
            if has_changed or not self._is_unreadable:
                _log.warning("keeping the previous users: %s", error)
        else:
            _log.info("reloaded the users file %s", self._path)
