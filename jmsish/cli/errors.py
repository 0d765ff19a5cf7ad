"""Errors that end a command with a one-line message."""


class UsageError(Exception):
    """The arguments are invalid in a way that argparse cannot detect. Exit status 2."""


class CommandError(Exception):
    """The command failed. Exit status 1."""
