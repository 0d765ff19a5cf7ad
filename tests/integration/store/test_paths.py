"""Paths in configuration files and flags mean what they would mean in a shell."""

import os
import sys
from pathlib import Path

import pytest

from jmsish import EmbeddedBroker
from jmsish.cli.main import main
from jmsish.embedded.paths import resolve_path
from tests.integration.store.support import bodies, command, send


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A home directory beside the working directory, which holds the configuration in "etc"."""
    for name in ("home", "work/etc"):
        (tmp_path / name).mkdir(parents=True)
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path / "home"))
    monkeypatch.setenv("EMPTY", "")
    monkeypatch.delenv("UNSET", raising=False)
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


def configure(text):
    Path("etc/broker.toml").write_text(text)
    return "etc/broker.toml"


@pytest.mark.parametrize("directory", ["~/data", "$HOME/data", "${HOME}/data/", "../../home/data"])
def test_store_directory_is_expanded(home, directory):
    with EmbeddedBroker(config=configure(f"[store]\ndirectory = '{directory}'")) as broker:
        assert Path(broker.store) == home / "data"


def test_arguments_are_expanded(home, capsys):
    (home / "users").write_text("")
    (home / "broker.toml").write_text("[authentication]\nusers_file = '~/users'")
    with EmbeddedBroker(config="~/broker.toml", store="~/data") as broker:
        assert Path(broker.store) == home / "data"
    assert command("backup", "~/data", "$HOME/backup") == 0
    assert (home / "backup" / "store.db").exists()
    assert main(["broker", "--check=~/broker.toml"]) == 0
    assert "would not start" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("directory", "reason"),
    [("$UNSET/data", "cannot expand"), ("$EMPTY/data", "is empty"), ("~no-such-user/data", "cannot expand"),
     (r"C:\new", "single quotes")],
)  # fmt: skip
def test_path_that_cannot_be_meant_is_refused(home, directory, reason, capsys):
    path = configure(f'[store]\ndirectory = "{directory}"')
    with pytest.raises(ValueError, match=reason):
        EmbeddedBroker(config=path)
    main(["broker", "--check", path])
    assert reason in capsys.readouterr().out
    assert [each.name for each in Path("etc").iterdir()] == ["broker.toml"]


def test_store_in_a_directory_named_like_a_tilde_stays_in_use(home):
    with EmbeddedBroker(store=Path("etc/~/data").absolute()) as broker:
        send(broker.url, "orders", "stored by the first release")
    with EmbeddedBroker(config=configure("[store]\ndirectory = '~/data'")) as broker:
        assert bodies(broker) == ["stored by the first release"]


def test_restart_after_a_change_of_directory_finds_the_same_files(home, monkeypatch):
    Path("etc/users").write_text("")
    with EmbeddedBroker(config=configure("[authentication]\nusers_file = 'users'")) as broker:
        monkeypatch.chdir(home)
        broker.restart()
        assert broker.is_running


def test_file_is_not_taken_for_a_store(home, capsys):
    path = configure("[store]\ndirectory = 'broker.toml'")
    assert command("check", path) == main(["broker", "--config", path]) == 1
    assert capsys.readouterr().err.count("is a file, but a store is a directory") == 2
    main(["broker", "--check", path])
    assert "writable directory" in capsys.readouterr().out


posix_only = pytest.mark.skipif(sys.platform == "win32", reason="Windows does not allow such names")
MISTAKES = [
    ("store-$UNSET", "", "no such user or variable"),
    ("$VALUE/store-$UNSET.d", "data", "no such user or variable"),
    ("$VALUE", "$UNSET/data", "no such user or variable"),
    ("$VALUE/store", "'data'", "has quotes"),
    ("store-${VALUE}", "'a'", "has quotes"),
    ("'data'/store", "", "has quotes"),
    ("$VALUE/store", "data  # checked", "or a comment"),
    pytest.param("$VALUE/store", "data ", "surrounding spaces", marks=posix_only),
    pytest.param("$VALUE/store", '"/srv/data"', "has quotes", marks=posix_only),
    pytest.param("$VALUE", "data\r", "control character", marks=posix_only),
    pytest.param("${VALUE}/store", '"data"\r', "control character", marks=posix_only),
]


@pytest.mark.parametrize(("directory", "value", "reason"), MISTAKES)
def test_mistyped_variable_starts_no_store(home, directory, value, reason, monkeypatch, capsys):
    monkeypatch.setenv("VALUE", value)
    for options in ({"store": directory}, {"config": {"store": {"directory": directory}}}):
        with pytest.raises(ValueError, match=reason):
            EmbeddedBroker(**options)
    assert main(["broker", "--port", "0", "--store", directory]) != 0
    assert reason in capsys.readouterr().err
    assert os.listdir() == ["etc"]


@pytest.mark.parametrize(("directory", "value", "reason"), MISTAKES)
def test_store_at_a_mistyped_path_stays_in_use(home, directory, value, reason, monkeypatch):
    monkeypatch.setenv("VALUE", value)
    with EmbeddedBroker(store="data") as broker:
        send(broker.url, "orders", "stored by an earlier release")
    os.rename("data", "old")
    os.renames("old", os.path.expandvars(directory))
    with EmbeddedBroker(store=directory) as broker:
        assert bodies(broker) == ["stored by an earlier release"]


@pytest.mark.parametrize("directory", ["o'brien/it's", "c$/data", "5$", "50%", "a$b/new"])
def test_unusual_name_is_no_mistake(home, directory):
    Path("a$b").mkdir()
    assert resolve_path(directory) == directory
