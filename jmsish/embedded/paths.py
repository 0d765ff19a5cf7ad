"""Interpret the paths in configuration files and command-line flags, where no shell has expanded them."""

from __future__ import annotations

import os
import re
from typing import Final

_UNEXPANDED: Final = re.compile(r"\A~[^/\\]*|\$\{\w*\}?|(?<![^/\\])\$[A-Za-z_]\w*|\A%\w+%")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f]")


def resolve_path(path: str | os.PathLike[str], base: str = "") -> str:
    """Expand ``~`` and environment variables, and join the result to the directory ``base`` if it is relative.

    A path that exists as written is used as written, so that a store in a directory named ``~`` is not abandoned.

    Raises:
        ValueError: The path is empty, has a control character, or names an unknown user or variable.
    """
    text = os.fspath(path)
    if not text:
        raise ValueError("a path must not be empty")
    if os.path.lexists(os.path.join(base, text)):
        return os.path.join(base, text)
    if _CONTROL_CHARACTER.search(text):
        raise ValueError(f"the path {text!r} has a control character; in TOML, put backslashes in 'single quotes'")
    expanded = os.path.expanduser(os.path.expandvars(text))
    unknown = _UNEXPANDED.search(expanded)
    if unknown is not None and not os.path.lexists(os.path.join(base, expanded[: unknown.end()])):
        raise ValueError(f"cannot expand {unknown[0]} in the path {text!r}: there is no such user or variable")
    for variable in re.findall(r"\$\{?(\w+)", text):
        if os.environ.get(variable) == "":
            raise ValueError(f"cannot expand ${variable} in the path {text!r}: the variable is empty")
    return os.path.join(base, expanded)
