"""A users file that could not be read is tried again."""

import errno
from unittest.mock import patch

import pytest

import jmsish


def test_revocation_outlasts_a_failed_read(tmp_path, caplog):
    path = tmp_path / "users.toml"
    path.write_text('[bob]\npassword = "secret"\n')
    path.chmod(0o600)
    with jmsish.EmbeddedBroker(config={"authentication": {"users_file": str(path), "mechanisms": ["PLAIN"]}}) as broker:
        url = broker.listen().url.replace("//", "//bob:secret@")
        path.write_text('[alice]\npassword = "secret"\n')
        with patch("jmsish.embedded.users.read_file", side_effect=OSError(errno.EMFILE, "Too many open files")):
            for _ in range(2):
                jmsish.connect(url).close()
        assert caplog.text.count("keeping the previous users") == 1
        with pytest.raises(jmsish.JMSSecurityError):
            jmsish.connect(url).close()


def test_revocation_outlasts_a_change_of_directory(tmp_path, monkeypatch):
    path = tmp_path / "users.toml"
    path.write_text('[bob]\npassword = "secret"\n')
    path.chmod(0o600)
    monkeypatch.chdir(tmp_path)
    with jmsish.EmbeddedBroker(config={"authentication": {"users_file": path.name, "mechanisms": ["PLAIN"]}}) as broker:
        url = broker.listen().url.replace("//", "//bob:secret@")
        monkeypatch.chdir(tmp_path.parent)
        path.write_text('[alice]\npassword = "secret"\n')
        with pytest.raises(jmsish.JMSSecurityError):
            jmsish.connect(url).close()
        broker.restart()
        jmsish.connect(url.replace("bob", "alice")).close()
