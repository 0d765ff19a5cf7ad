"""Reading and writing the users file. Errors never contain secrets."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.config.credentials import User, UserDirectory
from jmsish.broker.config.users import create_user, format_users, login_name, parse_users

ITERATIONS = 4096


def test_round_trip() -> None:
    users = {
        "alice": create_user("alice", "secret", iterations=ITERATIONS),
        'a "b" \\ c.d': User('pa"ss\\', {}, "CN=x"),
        "Jürgen 🙂": User("word"),
    }
    assert parse_users(format_users(users)) == users


def test_bom_and_crlf_are_accepted() -> None:
    users = {"alice": create_user("alice", "secret", iterations=ITERATIONS)}
    assert parse_users("\ufeff" + format_users(users).replace("\n", "\r\n")) == users


NAMES = st.text(st.characters(exclude_categories=["Cc", "Cs"]), min_size=1)
PASSWORDS = st.text(st.characters(exclude_categories=["Cs"]), min_size=1)  # excludes unpaired surrogates


@given(st.lists(st.tuples(NAMES, PASSWORDS), max_size=5, unique_by=lambda each: login_name(each[0])))
def test_any_name_and_password_round_trip(named: list[tuple[str, str]]) -> None:
    users = {name: User(password) for name, password in named}
    assert parse_users(format_users(users)) == users


def test_file_stores_keys_instead_of_password() -> None:
    user = create_user("alice", "secret", iterations=ITERATIONS)
    text = format_users({"alice": user})
    assert "secret" not in text and text.count("4096:") == 2 and "[alice]" in text
    check = UserDirectory(parse_users(text)).check
    for password, identity in (("secret", "alice"), ("wrong", None)):
        verify = check("alice", password)
        assert callable(verify) and verify() == identity


def test_keys_are_salted() -> None:
    one, two = (create_user("u", "same", iterations=ITERATIONS) for _ in range(2))
    assert one.keys["SCRAM-SHA-256"] != two.keys["SCRAM-SHA-256"]


@pytest.mark.parametrize(
    ("name", "password", "expected"),
    [
        ("", "x", "invalid user name"),
        ("a\nb", "x", "invalid user name"),
        ("\x00", "x", "invalid user name"),
        ("a", "", "the password is empty"),
        ("a", "hunter\x072", "SASLprep"),
        ("a", "\u00ad", "SASLprep"),
    ],
)
def test_invalid_user_is_rejected(name: str, password: str, expected: str) -> None:
    with pytest.raises(ValueError, match=expected) as caught:
        create_user(name, password)
    assert "hunter" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    ["[alice", 'alice = "hunter2"', "[alice]\n", '[alice]\nscram_sha_256 = "hunter2"', '[alice]\npass = "hunter2"'],
)
def test_invalid_file_error_hides_secrets(text: str) -> None:
    with pytest.raises(ValueError) as caught:
        parse_users(text)
    assert "hunter2" not in str(caught.value)
