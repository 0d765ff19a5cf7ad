"""Configuration encodings, and keeping secrets out of errors, reprs and logs."""

import logging
import pickle
import traceback

import pytest

import jmsish
from jmsish.broker import BrokerConfig, ConfigurationError, scram_key

SECRET = "hunter2"
PEM = f"-----BEGIN PRIVATE KEY-----\n{SECRET}"
ROUTER = {"id": "A", "mode": "interior"}


def assert_secret_is_hidden(function, **arguments):
    with pytest.raises(ValueError) as caught:
        function(**arguments)
    error = caught.value
    assert SECRET not in "".join([repr(error), repr(error.__cause__), *traceback.format_exception(error)])


@pytest.mark.parametrize(
    "config",
    [
        {"users": {"alice": SECRET}},
        {"users": {"alice": {"pasword": SECRET}}},
        {"users": {"alice": {"password": [SECRET]}}},
        {"users": {"alice": {"scram_sha_256": f"{SECRET}:{SECRET}:{SECRET}:{SECRET}"}}},
        {"vhosts": {"v": {"groups": {"g": {"users": {"alice": SECRET}}}}}},
        {"vhosts": {"v": {"groups": {"g": {"users": [{"name": "alice", "password": SECRET}]}}}}},
        {"listeners": [{"certificate": "cert.pem", "key": PEM}]},
        {"listeners": [{"certificate": PEM.encode()}]},
        {"listeners": [{"certificate": "cert.pem", "key_password": SECRET.encode()}]},
        {"router": ROUTER, "connectors": [{"url": [f"amqp://alice:{SECRET}@localhost"]}]},
        {"router": ROUTER, "connectors": [{"url": f"amqp://alice:{SECRET}"}]},
        {"router": ROUTER, "connectors": [{"url": f"alice:{SECRET}//x@localhost"}]},
        f'[users.alice]\npassword = "{SECRET}"',
    ],
)
def test_configuration_errors_hide_secrets(config):
    assert_secret_is_hidden(jmsish.EmbeddedBroker, config=config)


@pytest.mark.parametrize("line", [f"password = {SECRET}", f'password = "{SECRET}\xe4"'])
def test_file_errors_hide_secrets(tmp_path, line):
    path = tmp_path / "broken.toml"
    path.write_bytes(line.encode("latin-1"))
    assert_secret_is_hidden(jmsish.EmbeddedBroker, config=path)
    assert_secret_is_hidden(jmsish.EmbeddedBroker, config={"authentication": {"users_file": str(path)}})


def test_listen_hides_an_inline_key():
    with jmsish.EmbeddedBroker() as broker:
        assert_secret_is_hidden(broker.listen, certificate="cert.pem", key=PEM)


def test_reprs_hide_secrets():
    config = BrokerConfig.from_mapping(
        {
            "users": {"alice": {"password": SECRET, "scram_sha_256": scram_key("SCRAM-SHA-256", SECRET)}},
            "listeners": [{"certificate": "cert.pem", "key_password": SECRET}],
            "router": ROUTER,
            "connectors": [{"url": f"amqp://alice:{SECRET}@localhost"}],
        }
    )
    key = config.users["alice"].keys["SCRAM-SHA-256"]
    for secret in (SECRET, repr(key.stored_key), repr(key.server_key)):
        assert secret not in repr((config, key))


def test_failed_login_does_not_log_the_password(caplog):
    caplog.set_level(logging.DEBUG)
    with jmsish.EmbeddedBroker(config={"users": {"alice": {"password": SECRET}}}) as broker:
        with pytest.raises(jmsish.JMSSecurityError):
            jmsish.connect(broker.listen().url, username="alice", password=SECRET + "x")
    assert caplog.records and SECRET not in caplog.text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_saved_on_windows_load(tmp_path, encoding):
    config = '[queues."größe"]\r\nmax_bytes = 9\r\n[authentication]\r\nusers_file = "users.toml"'
    (tmp_path / "broker.toml").write_bytes(config.encode(encoding))
    (tmp_path / "users.toml").write_bytes('[alice]\r\npassword = "pä"'.encode(encoding))
    with jmsish.EmbeddedBroker(config=tmp_path / "broker.toml") as broker:
        with jmsish.connect(broker.listen().url, username="alice", password="pä"):
            assert broker.queue("größe").settings.max_bytes == 9


def test_configuration_error_survives_pickling():
    error = ConfigurationError(["first", "second"], "broker.toml")
    copy = pickle.loads(pickle.dumps(error))
    assert (str(copy), copy.errors) == (str(error), error.errors)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("```", "code fence"),
        (f'password =\xa0"{SECRET}"', "no-break space"),
        (f'\u200bpassword = "{SECRET}"', "zero-width"),
        (f"password = \u201c{SECRET}\u201d", "curly quotes"),
    ],
)
def test_pasted_toml_error_names_the_cause(tmp_path, line, cause):
    path = tmp_path / "broker.toml"
    path.write_text(f"[users.alice]\n{line}\n", "utf-8")
    with pytest.raises(ValueError, match=f"line 2.*{cause}") as caught:
        jmsish.EmbeddedBroker(config=path)
    assert SECRET not in str(caught.value)
