"""`jmsish user`: maintain a broker's users file, which stores salted keys instead of passwords."""

from __future__ import annotations

import argparse
import getpass
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from jmsish._util.textio import LineTooLongError, TextError, read_lines, read_text
from jmsish.broker.config.credentials import User, UserDirectory
from jmsish.broker.config.users import ITERATIONS, SCRAM_KEYS, create_user, format_users, login_name, parse_users
from jmsish.cli.errors import CommandError
from jmsish.cli.output import printable
from jmsish.cli.parsing import OneLineParser, add_subparser, positive_int
from jmsish.drivers.files import lock_for_update, replace_file
from jmsish.drivers.piped_files import is_pipe

MAX_PASSWORD_LENGTH = 65536

EPILOG = """\
examples:
  jmsish user add users.toml alice               asks for the password twice
  pass show broker/alice | jmsish user add users.toml alice
  jmsish user passwd users.toml alice            change the password
  jmsish user verify users.toml alice            exit status 0 if the password is correct, otherwise 1
  jmsish user list users.toml
  jmsish user remove users.toml alice

The file stores salted SCRAM-SHA-256 and SCRAM-SHA-512 keys, not passwords. It is readable only by its owner and is
replaced atomically. Name it in the broker's configuration; the broker reloads it when it changes:

  [authentication]
  users_file = "users.toml"
"""

UserTable = dict[str, User]


def configure(parser: OneLineParser) -> None:
    parser.epilog = EPILOG
    actions = parser.add_subparsers(metavar="ACTION", required=True, parser_class=OneLineParser)
    for name, action, text in (
        ("add", add, "add a user"),
        ("passwd", passwd, "change a user's password"),
        ("remove", remove, "remove a user"),
        ("verify", verify, "check a user's password"),
        ("list", list_users, "list the users and their credential types"),
    ):
        subparser = add_subparser(actions, name, text)
        examples = [line for line in EPILOG.splitlines() if f"jmsish user {name} " in line]
        subparser.set_command(action, epilog="\n".join(["examples:", *examples]))
        subparser.add_argument("file", metavar="FILE", help="users file (TOML)")
        if name != "list":
            subparser.add_argument("name", metavar="NAME", help="name of the user")
        if name in ("add", "passwd"):
            subparser.add_argument(
                "--iterations",
                metavar="N",
                type=positive_int,
                default=ITERATIONS,
                help=f"PBKDF2 iterations; more slow down both guessing and logins (default: {ITERATIONS})",
            )


def add(arguments: argparse.Namespace) -> int:
    _require_editable(arguments.file)
    _require_absent(read_users(arguments.file, missing_ok=True), arguments)  # fail before prompting for a password
    return _set_password(arguments, new=True)


def passwd(arguments: argparse.Namespace) -> int:
    _require_editable(arguments.file)
    _require_present(read_users(arguments.file), arguments)
    return _set_password(arguments, new=False)


def _set_password(arguments: argparse.Namespace, *, new: bool) -> int:
    user = create_user(arguments.name, ask_password(twice=True), iterations=arguments.iterations)
    with edit_users(arguments.file) as users:
        if new:
            _require_absent(users, arguments)
        else:
            _require_present(users, arguments)
        existing = users.get(arguments.name)
        users[arguments.name] = User(None, user.keys, existing.certificate if existing is not None else None)
    print(f"{'added' if new else 'updated'} {printable(arguments.name)} in {arguments.file}")
    return 0


def remove(arguments: argparse.Namespace) -> int:
    _require_editable(arguments.file)
    with edit_users(arguments.file) as users:
        _require_present(users, arguments)
        del users[arguments.name]
    print(f"removed {printable(arguments.name)} from {arguments.file}")
    return 0


def verify(arguments: argparse.Namespace) -> int:
    if arguments.file == "/dev/stdin":
        raise CommandError("the password comes from standard input, so the users cannot; name a file or another pipe")
    users = UserDirectory(read_users(arguments.file))
    result = users.check(arguments.name, ask_password(twice=False))
    # Checking a salted key is slow, so `check` returns that work as a function.
    if (result() if callable(result) else result) is None:
        raise CommandError("incorrect user name or password")  # does not reveal whether the user exists
    print("the password is correct")
    return 0


def list_users(arguments: argparse.Namespace) -> int:
    for name, user in sorted(read_users(arguments.file).items()):
        details = [
            f"{mechanism} ({user.keys[mechanism].iterations} iterations)"
            for mechanism in SCRAM_KEYS.values()
            if mechanism in user.keys
        ]
        details += ["plaintext password"] if user.password is not None else []
        details += [f"certificate {user.certificate}"] if user.certificate is not None else []
        print(f"{printable(name)}\t{printable(', '.join(details))}")
    return 0


def _require_editable(path: str) -> None:
    if is_pipe(path):
        raise CommandError(f"cannot change {path}, which is a pipe; name the users file itself")


def _require_absent(users: UserTable, arguments: argparse.Namespace) -> None:
    for name in users:
        if name == arguments.name:
            raise CommandError(f"user {name!r} already exists in {arguments.file}; use `jmsish user passwd`")
        if login_name(name) == login_name(arguments.name):
            text = f"{arguments.name!r} equals the user {name!r} in {arguments.file} after SASLprep normalization"
            raise CommandError(text)


def _require_present(users: UserTable, arguments: argparse.Namespace) -> None:
    if arguments.name not in users:
        raise CommandError(f"{arguments.file} has no user {arguments.name!r}")


def read_users(path: str, *, missing_ok: bool = False) -> UserTable:
    try:
        return parse_users(read_text(path))
    except FileNotFoundError:
        if missing_ok:
            return {}
        raise
    except ValueError as error:
        raise CommandError(f"{path}: {error}") from None


@contextmanager
def edit_users(path: str) -> Iterator[UserTable]:
    """Lock the file and yield its users for editing. Write them back unless the block raises."""
    with lock_for_update(path):
        users = read_users(path, missing_ok=True)
        yield users
        replace_file(path, format_users(users))


def ask_password(*, twice: bool) -> str:
    """Prompt on the terminal, or read the first line of standard input if it is not a terminal."""
    if not sys.stdin.isatty():
        try:
            lines = read_lines(sys.stdin.buffer, max_length=MAX_PASSWORD_LENGTH, translate_newlines=False)
            return next(lines, "").rstrip("\r\n")
        except LineTooLongError:
            raise CommandError(f"the password is longer than {MAX_PASSWORD_LENGTH} characters") from None
        except TextError:
            raise CommandError("the password is not UTF-8") from None
    try:
        password = getpass.getpass("Password: ")
        repeated = getpass.getpass("Repeat password: ") if twice else password
    except EOFError:
        raise CommandError("no password was given") from None
    if repeated != password:
        raise CommandError("the passwords do not match")
    return password
