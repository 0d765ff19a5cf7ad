"""The errors that end a command, and their one-line descriptions."""

import re

from jmsish.errors import JMSError

# A selector error ends with the selector and a caret under the mistake. Joined into one line, these are meaningless.
_CARET = re.compile(r":\n[^\n]*\n *\^")


class UsageError(Exception):
    """The arguments are invalid in a way that argparse cannot detect. Exit status 2."""


class CommandError(Exception):
    """The command failed. Exit status 1."""


FAILURES = (JMSError, CommandError, UsageError, OSError, ValueError, TypeError, ImportError, MemoryError)
"""The errors that are reported without a traceback."""


def describe(error: BaseException) -> str:
    """Return the error's message, with its class name where that adds information."""
    if isinstance(error, MemoryError):
        return "out of memory"
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    if isinstance(error, UnicodeEncodeError) and error.reason == "surrogates not allowed":
        return "the text is not valid Unicode: it has an unpaired surrogate, or bytes of another encoding"
    text = _CARET.sub("", str(error)) or type(error).__name__
    return f"{text} ({type(error).__name__})" if isinstance(error, (JMSError, TypeError)) else text
