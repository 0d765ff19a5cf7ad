"""`jmsish broker --check`: validation, warnings and user permissions."""

from __future__ import annotations

from pathlib import Path

import pytest

import jmsish
from jmsish.broker import scram_key
from jmsish.cli.main import main
from tests.support.cli.commands import Run, RunFailing

VALID = """
[policy]
max_message_size = 5000
[users.alice]
password = "secret"
[vhosts."$default".groups.staff]
users = ["alice"]
remote_hosts = ["10.0.0.1-10.0.0.9"]
max_connections_per_user = 7
max_message_size = 100
max_senders = 3
max_receivers = 0
sources = ["${user}.*", "news"]
target_pattern = ["orders.#"]
may_bind = false
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "broker.toml"
    path.write_text(VALID)
    return path


def test_valid_config(run: Run, file: Path) -> None:
    assert run("broker", "--check", str(file)) == f"{file}: valid\n"


def test_each_error_gets_a_line(file: Path, capfd: pytest.CaptureFixture[str]) -> None:
    file.write_text('[policy]\nmax_conections = 1\nauto_create = "True"\n[vhosts.a]\naliases = [""]\n')
    assert main(["broker", "--check", str(file), "--as", "alice"]) == 1
    captured = capfd.readouterr()
    lines = captured.err.splitlines()
    assert captured.out == "" and len(lines) == 3
    assert all(line.startswith(f"jmsish: {file}: ") for line in lines)
    assert "did you mean 'max_connections'?" in lines[0] and "[policy] auto_create" in lines[1]


def test_missing_or_malformed_file(run_failing: RunFailing, file: Path) -> None:
    assert run_failing("broker", "--check", f"{file}.not")[0] == 1
    file.write_text("[policy")
    status, error = run_failing("broker", "--check", str(file))
    assert status == 1 and str(file) in error


def test_user_permissions(run: Run, file: Path) -> None:
    output = run("broker", "--check", str(file), "--as", "alice", "--host", "10.0.0.5")
    head, *rows = output.splitlines()[2:]
    assert head == "alice may connect from 10.0.0.5, in the group staff of the virtual host $default"
    permissions = dict(row.strip().split("  ", 1) for row in rows)
    assert {name: value.strip() for name, value in permissions.items()} == {
        "max_connections": "65535 of the virtual host", "max_connections_per_user": "7",
        "max_connections_per_host": "65535", "max_message_size": "100 bytes; a larger message closes the connection",
        "max_frame_size": "listener default", "max_session_window": "listener default",
        "max_sessions": "listener default", "max_senders": "3", "max_receivers": "none",
        "receives from": "alice.*, news", "sends to": "orders.#", "allow_anonymous_sender": "no",
        "allow_dynamic_source": "no", "allow_user_id_proxy": "no", "may_create": "yes", "may_delete": "yes",
        "may_bind": "no", "may_freeze": "yes", "may_purge": "yes", "management node": "no",
        "policy": "may not change it",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (
            ("alice", "--host", "10.0.0.10"),
            "the group 'staff' of '$default' does not allow the remote host '10.0.0.10'",
        ),
        (("bob", "--host", "10.0.0.5"), "the user 'bob' is not in any group of the virtual host '$default'"),
        (("alice",), "remote host '127.0.0.1'"),
    ],
)
def test_denial_reason(run: Run, file: Path, arguments: tuple[str, ...], why: str) -> None:
    output = run("broker", "--check", str(file), "--as", *arguments)
    assert f"{arguments[0]} may not connect from" in output and why in output
    assert ("there is no [users.bob]" in output) is (arguments[0] == "bob")


def test_host_names_are_not_resolved(run: Run, file: Path, run_failing: RunFailing) -> None:
    file.write_text('[vhosts."$default".groups.all]\nusers = ["*"]\nremote_hosts = ["localhost"]\n')
    output = run("broker", "--check", str(file), "--as", "joe", "--host", "localhost")
    assert "joe may connect from 127.0.0.1" in output
    status, error = run_failing("broker", "--check", str(file), "--as", "joe", "--host", "laptop.example")
    assert status == 2 and "--host: 'laptop.example'" in error


def test_byte_order_mark_is_ignored(run: Run, file: Path) -> None:
    file.write_bytes(b"\xef\xbb\xbf" + VALID.encode())
    assert run("broker", "--check", str(file)) == f"{file}: valid\n"
    assert jmsish.EmbeddedBroker(config=file).policy.settings["max_message_size"] == 5000


def test_vhost_option(run: Run, file: Path) -> None:
    file.write_text('[vhosts.shop.groups.all]\nusers = ["*"]\nremote_hosts = ["*"]\n')
    assert "may connect" in run("broker", "--check", str(file), "--as", "joe", "--vhost", "shop")
    output = run("broker", "--check", str(file), "--as", "joe")
    assert "joe may not connect from 127.0.0.1: there is no virtual host" in output


KEY = scram_key("SCRAM-SHA-256", "secret")


@pytest.mark.parametrize(
    ("text", "note"),
    [
        ("", "no [vhosts]: the virtual host '$default' is implied, open to all"),
        ('[vhosts."$default"]', "[vhosts.$default] has no groups"),
        ('[vhosts."$default".groups.a]', "[vhosts.$default.groups.a] has no remote_hosts"),
        ('[vhosts."$default"]\nallow_unknown_user = true', "allows unknown users and has no group '$default'"),
        ("[vhosts.shop]", "default virtual host '$default' is not defined"),
        (
            '[vhosts."$default".groups.a]\ntargets = ["orders.#"]',
            "targets treats the '#' in 'orders.#' literally; did you mean target_pattern?",
        ),
        (
            '[vhosts."$default".groups.a]\nsource_pattern = "joe*.#"',
            "[vhosts.$default.groups.a] source_pattern 'joe*.#' treats 'joe*' literally",
        ),
        (
            '[users.alice]\npassword = "x"\n[vhosts."$default".groups.a]\nusers = ["alcie"]',
            "[vhosts.$default.groups.a] lists the unknown user 'alcie'; did you mean 'alice'?",
        ),
        pytest.param(
            f'[authentication]\nmechanisms = ["SCRAM-SHA-512"]\n[users.alice]\nscram_sha_256 = "{KEY}"',
            "[authentication] mechanisms lists none",
            id="no-usable-mechanism",  # the key's salt is random, and xdist needs the same ID in each process
        ),
    ],
)
def test_warnings(run: Run, file: Path, text: str, note: str) -> None:
    file.write_text(text)
    assert note in run("broker", "--check", str(file))


def test_default_vhost_may_be_an_alias(run: Run, file: Path) -> None:
    file.write_text('[policy]\ndefault_vhost = "SHOP.example"\n[vhosts.shop]\naliases = ["*.example"]\n')
    assert "is not defined" not in run("broker", "--check", str(file))


@pytest.mark.parametrize(
    ("text", "note"),
    [
        ('[authentication]\nusers_file = "u.toml"', "users_file 'u.toml': No such file or directory"),
        ('[[listeners]]\ncertificate = "c.pem"', "[[listeners]] 1: certificate="),
        ('[[listeners]]\n[[listeners]]\nhost = "0.0.0.0"', "[[listeners]] 2: listening on 0.0.0.0:5672 is refused"),
    ],
)
def test_startup_problems_are_reported(run: Run, file: Path, text: str, note: str) -> None:
    file.write_text(text)
    output = run("broker", "--check", str(file))
    assert f"{file}: valid" in output and "note: the broker would not start here: " in output and note in output


def test_users_file_is_included(run: Run, file: Path) -> None:
    file.write_text('[authentication]\nusers_file = "u.toml"\n')
    (file.parent / "u.toml").write_text('[alice]\npassword = "secret"\n')
    assert "there is no" not in run("broker", "--check", str(file), "--as", "alice")
    output = run("broker", "--check", str(file), "--as", "bob")
    assert "there is no [users.bob] and no such user in 'u.toml'" in output and "secret" not in output


EVERYTHING = """
[policy]
max_message_size = 0
on_oversize = "connection"
max_connections = 65535
default_vhost = "$default"
transaction_timeout = 0
auto_create = true
[users.alice]
password = "secret"
[vhosts."$default"]
max_message_size = 100000
allow_unknown_user = true
[vhosts."$default".groups.staff]
users = ["alice"]
remote_hosts = ["*"]
max_message_size = 0
sources = ["*"]
targets = ["*"]
[queues.orders]
durable = true
max_delivery_attempts = 5
dead_letter = "orders.dead"
[exchanges.prices]
type = "topic"
[[bindings]]
exchange = "prices"
queue = "orders"
key = "eu.#"
[[listeners]]
host = "127.0.0.1"
port = 5672
role = "normal"
[[connectors]]
url = "amqp://127.0.0.1:5673"
role = "edge"
name = "uplink"
[[link_routes]]
prefix = "orders"
connector = "broker"
[addresses]
multicast = ["news"]
[router]
id = "EA1"
mode = "edge"
"""
"""A configuration that uses every section."""


def test_config_with_every_section(run: Run, file: Path) -> None:
    file.write_text(EVERYTHING)
    output = run("broker", "--check", str(file), "--as", "alice")
    assert output.startswith(f"{file}: valid\n") and "alice may connect from 127.0.0.1, in the group staff" in output
    assert "'orders' uses the undefined connector 'broker' (defined: uplink)" in output
    assert "in the group $default" in run("broker", "--check", str(file), "--as", "bob")


def test_link_route_without_connectors(run: Run, file: Path) -> None:
    file.write_text('[router]\nid = "A"\nmode = "interior"\n[[link_routes]]\nprefix = "x"\nconnector = "y"\n')
    output = run("broker", "--check", str(file))
    assert "'x' uses the undefined connector 'y' (defined: none)\n" in output


def test_two_files_are_rejected(run_failing: RunFailing, file: Path) -> None:
    status, error = run_failing("broker", "--check", str(file), "--config", str(file))
    assert status == 2 and "one file" in error


def test_router_warnings(run: Run, file: Path) -> None:
    file.write_text('[router]\nid = "EA1"\nmode = "edge"\n[queues.orders]\n[exchanges.prices]\ntype = "topic"\n')
    output = run("broker", "--check", str(file))
    assert "note: edge router 'EA1' with listener roles: normal\n" in output
    assert "note: [queues] is ignored" in output and "note: [exchanges] is ignored" in output
    assert "no uplink" in output


@pytest.mark.parametrize("arguments", [("--as", "alice"), ("--vhost", "shop")])
def test_as_and_vhost_require_check(run_failing: RunFailing, arguments: tuple[str, ...]) -> None:
    status, error = run_failing("broker", *arguments)
    assert status == 2 and "--check" in error


@pytest.mark.parametrize(
    ("user", "host", "words"),
    [("alice", "10.1.2.3", "sends to                  orders, jmsish.temporary.*"),
     ("carol", "127.0.0.1", "may change it"), ("alice", "11.0.0.1", "alice may not connect"),
     ("bob", "127.0.0.1", "is not in any group")],
)  # fmt: skip
def test_example_policy(run: Run, user: str, host: str, words: str) -> None:
    path = Path(__file__).resolve().parents[3] / "examples/data/policy.toml"
    output = run("broker", "--check", str(path), "--as", user, "--host", host)
    assert output.startswith(f"{path}: valid\n\n") and words in output
