"""Several URLs in one string, as other libraries accept them."""

import pytest

from jmsish.options import parse_url


@pytest.mark.parametrize("separator", [";", ",", "; ", " , "])
@pytest.mark.parametrize(
    "form",
    [
        "amqp://u:hunter2@a{}amqp://u:hunter2@b",
        "amqps://u:hunter2@a:5671//{}AMQPS://u:hunter2@b:5671//",
        "amqp://u:hunter2@[::1]:5672/shop{}amqp://b",
        "amqp://a:5672{}amqp://u:hunter2@b",
        "amqp://a{}amqp://b",
        "amqp://u:hunter2@a?amqp.idleTimeout=5000{}amqp://u:hunter2@b",
        "amqp://a?amqp.idleTimeout=5000{}amqp://u:hunter2@b?amqp.idleTimeout=5000",
    ],
)
def test_list_gets_advice_without_its_password(form, separator):
    with pytest.raises(ValueError, match=r"use failover:\(amqp://a,amqp://b\)") as caught:
        parse_url(form.format(separator))
    assert "hunter2" not in str(caught.value)
    assert caught.value.__context__ is None


def test_semicolon_within_a_failover_list_gets_advice():
    with pytest.raises(ValueError, match="with commas"):
        parse_url("failover:(amqp://u:p@a;amqp://u:p@b)")


@pytest.mark.parametrize("password", ["a;b,c", "p@a;b", "p@a,http://b", "p;amqp://b"])
@pytest.mark.parametrize("form", ["amqp://u:{}@host", "amqp://host?jms.username=u&jms.password={}"])
def test_password_with_a_separator_is_no_list(form, password):
    assert parse_url(form.format(password)).password == password
