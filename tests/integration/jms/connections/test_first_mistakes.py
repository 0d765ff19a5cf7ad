"""What a newcomer sees for a wrong name, a direct constructor call or a forgotten await."""

import subprocess
import sys

import pytest

import jmsish
from jmsish import aio

each_module = pytest.mark.parametrize("module", [jmsish, aio])


@each_module
@pytest.mark.parametrize(
    ("name", "meant"), [("Consumer", "MessageConsumer"), ("Producer", "MessageProducer"), ("Browser", "QueueBrowser")]
)
def test_short_class_name_gets_a_hint(module, name, meant):
    with pytest.raises(AttributeError, match=f"has no attribute '{name}'.* returns a {meant}"):
        getattr(module, name)


def test_python_adds_no_other_suggestion():
    result = subprocess.run([sys.executable, "-c", "import jmsish; jmsish.Consumer"], capture_output=True, text=True)
    assert result.stderr.endswith("returns a MessageConsumer\n")


@each_module
@pytest.mark.parametrize("args", [(), ("vm://user:secret@shop",)])
@pytest.mark.parametrize("kwargs", [{}, {"password": "secret"}])
def test_connection_constructor_names_connect(module, args, kwargs):
    with pytest.raises(TypeError, match=r"call jmsish\.connect\(url\)") as raised:
        module.Connection(*args, **kwargs)
    assert "secret" not in str(raised.value)


def test_forgotten_await_is_named():
    with pytest.raises(AttributeError, match=r"'create_session' before the connection is open: put 'await'"):
        aio.connect("vm://shop").create_session()


async def test_metadata_shows_the_profile(api):
    api.start_broker(profile="rabbitmq")
    shown = repr((await api.connect()).metadata)
    assert shown.startswith("<ConnectionMetaData profile='rabbitmq' broker_product='RabbitMQ'")
    assert "'transactions'" in shown
