"""Stored pickles keep loading, and new ones do not name internal modules."""

import base64
import importlib.util
import io
import json
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import jmsish
from jmsish import _pickling
from jmsish.options import ConnectionOptions, Proxy
from tests.compatibility.api.pickle_samples import describe, samples


@pytest.fixture(params=sorted(Path(__file__).with_name("pickles").glob("*.json")), ids=lambda path: path.stem)
def record(request):
    return {
        name: (base64.b64decode(data), text) for name, (data, text) in json.loads(request.param.read_text()).items()
    }


def test_stored_pickles_keep_their_values(record):
    del record["factory"]
    for name, (data, expected) in record.items():
        value = pickle.loads(data)
        assert describe(pickle.loads(pickle.dumps(value))) == describe(value) == expected, name


def test_stored_factory_sends_stored_messages(record):
    factory = pickle.loads(record["factory"][0])
    with jmsish.EmbeddedBroker(name="pickled"), factory.create_connection() as connection:
        assert connection.client_id == "worker"
        connection.start()
        session = connection.create_session()
        producer, consumer = session.create_producer(jmsish.Queue("q")), session.create_consumer(jmsish.Queue("q"))
        for message in (pickle.loads(data) for name, (data, _) in record.items() if name.endswith("Message")):
            producer.send(message)
            received = consumer.receive(timeout=10)
            assert (type(received), received.body) == (type(message), message.body)
            assert received.properties.get("region") == message.properties.get("region")


def test_read_position_and_read_only_state_survive(record):
    message = pickle.loads(record["partly read"][0])
    assert message.read_bytes(10) == b"bcd"
    with pytest.raises(jmsish.MessageNotWriteableError):
        message.properties["a"] = 1


def test_loading_needs_no_prior_import(record):
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).body.hex())"
    output = subprocess.check_output([sys.executable, "-c", program], input=record["received BytesMessage"][0])
    assert output.strip() == b"00ff"


def test_stored_pickles_load_when_all_imports_are_lazy(record):
    program = "import ast, pickle; print(len([pickle.loads(data) for data in ast.literal_eval(input())]))"
    # A pickle that names a removed module goes first, before another can load that module's stand-in.
    removed = [name.encode() for name in _pickling._REMOVED_MODULES]
    pickles = sorted((data for data, _ in record.values()), key=lambda data: not any(name in data for name in removed))
    command = [sys.executable, "-X", "lazy_imports=all", "-c", program]
    assert int(subprocess.check_output(command, input=repr(pickles), text=True)) == len(record)


def test_new_pickles_name_only_stable_modules():
    modules = set()

    class Recorder(pickle.Unpickler):
        def find_class(self, module, name):
            modules.add(module)
            return super().find_class(module, name)

    for name, value in samples():
        if name != "factory":
            Recorder(io.BytesIO(pickle.dumps(value))).load()
        if isinstance(value, jmsish.Message):
            assert value.__reduce__()[2]["subclass_attributes"] == {}, "add the new slot to _PICKLED_SLOTS"
    assert modules == {f"jmsish.{name}" for name in ("_pickling", "destination", "errors", "modes", "types")}


@pytest.mark.parametrize("path", [b"jmsish.client.procedures\nInterrupted", b"jmsish.drivers.transport\nLayerLost"])
def test_old_internal_errors_load_as_their_public_base(path):
    error = pickle.loads(b"c" + path + b"\n(Vlost\ntR.")
    assert (type(error), str(error)) == (jmsish.ConnectionLostError, "lost")


def test_stand_ins_do_not_shadow_real_modules():
    for name in _pickling._REMOVED_MODULES:
        path = Path(jmsish.__file__).parent.parent.joinpath(*name.split("."))
        assert not path.with_suffix(".py").exists() and not (path / "__init__.py").exists()


def test_default_prefetch_remains_a_default():
    assert pickle.loads(pickle.dumps(ConnectionOptions())).prefetch_for(default=1) == 1
    assert pickle.loads(pickle.dumps(ConnectionOptions(prefetch=1000))).prefetch_for(default=1) == 1000


def test_allowlist_applies_to_classes_pickled_by_name():
    message = jmsish.ObjectMessage()
    message.pickle(Proxy("h", 1))
    assert message.unpickle(allow=[Proxy]) == Proxy("h", 1)
    with pytest.raises(jmsish.MessageFormatError, match="Proxy"):
        message.unpickle(allow=[])


def test_tools_can_look_up_the_stand_ins():
    for name in _pickling._REMOVED_MODULES:
        assert importlib.util.find_spec(name).name == name
