"""Paths in configuration files and flags mean what they would mean in a shell."""

from pathlib import Path

import pytest

from jmsish import EmbeddedBroker
from jmsish.cli.main import main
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
