"""A program loads only the parts of jmsish that it uses, and loading them late is safe."""

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest

import jmsish
from tests.support.programs import run_program

pytestmark = pytest.mark.slow
needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")

UNRELATED_TEST = """
import sys

def test_unrelated(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("jmsish.pytest_plugin")
    loaded = [name for name in sys.modules if name.partition(".")[0] == "jmsish"]
    assert len(loaded) <= 20, loaded
"""


@pytest.fixture
def url():
    with jmsish.EmbeddedBroker() as broker:
        yield broker.listen().url


def test_unrelated_pytest_run_loads_few_modules(tmp_path):
    (tmp_path / "test_unrelated.py").write_text(UNRELATED_TEST)
    command = [sys.executable, "-m", "pytest", "-p", "jmsish.pytest_plugin"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_help_does_not_load_the_client():
    run_program("""
        import contextlib, sys
        from jmsish.cli.main import main
        with contextlib.suppress(SystemExit):
            main(["--help"])
        loaded = [name for name in sys.modules if name.startswith("jmsish")]
        assert len(loaded) <= 20 and "ssl" not in sys.modules, loaded
    """)


def test_sending_loads_neither_worker_nor_broker(url):
    run_program(f"""
        import sys, jmsish
        with jmsish.connect({url!r}) as connection, jmsish.JMSTemplate({url!r}) as template:
            connection.create_session().create_producer("orders").send("order")
            template.send("orders", "order")
        assert "asyncio" not in sys.modules

        async def send():
            async with jmsish.aio.JMSTemplate({url!r}) as template:
                await template.send("orders", "order")

        import asyncio
        asyncio.run(send())
        unwanted = "sync.worker aio.worker app.listeners broker embedded drivers.server.driver".split()
        assert not [name for name in unwanted if "jmsish." + name in sys.modules]
    """)


def test_nothing_is_imported_under_a_lock():
    run_program("""
        import sys, jmsish
        from tests.support import portable_scenarios
        from tests.support.locked_logging import holds_driver_lock

        found = []

        def record_import(event, arguments):
            if event == "import" and holds_driver_lock():
                found.append(arguments[0])

        sys.addaudithook(record_import)
        with jmsish.EmbeddedBroker() as broker:
            broker.declare_queue("red")
            broker.declare_exchange("colours", "fanout").bind("red", arguments={"x-filter-jms-selector": "red"})
            portable_scenarios.run_threaded(broker.url)
            portable_scenarios.run_threaded(broker.listen().url)
        portable_scenarios.run_failover()
        assert not found, found
    """)


def test_nothing_is_imported_in_a_signal_handler_or_at_exit(url):
    result = run_program(f"""
        import signal, sys, jmsish

        def report_import(event, arguments):
            if event == "import":
                print("imported", arguments[0])

        def shut_down(number, frame):
            connection.close()
            worker.stop()
            print("stopped", jmsish.JMSError.__name__, jmsish.WorkerHealth.__name__)

        connection, left_open = jmsish.connect({url!r}), jmsish.connect({url!r})
        left_open.create_session(transacted=True).create_producer("unfinished").send("order")
        worker = jmsish.Worker({url!r})
        worker.listener("orders")(lambda message: None)
        worker.start()
        signal.signal(signal.SIGINT, shut_down)
        sys.addaudithook(report_import)
        signal.raise_signal(signal.SIGINT)
    """)
    assert result.stdout == "stopped JMSError WorkerHealth\n"
    assert "Traceback" not in result.stderr


def test_finalizer_can_use_other_names_of_the_client_at_shutdown():
    result = run_program("""
        import jmsish

        class Resource:
            def __del__(self):
                print(jmsish.JMSError.__name__, jmsish.connect.__name__)

        resource, queue = Resource(), jmsish.Queue("orders")
    """)
    assert result.stdout == "JMSError connect\n", result.stderr


def test_exit_hook_can_use_a_connection_that_was_opened_after_it_was_registered(url):
    result = run_program(f"""
        import atexit, jmsish

        @atexit.register
        def say_goodbye():
            connection.create_session().create_producer("log").send("goodbye")
            print("sent")

        connection = jmsish.connect({url!r})
    """)
    assert result.stdout == "sent\n"


def test_trace_includes_the_close_at_exit(url):
    result = run_program(f"""
        import logging, os, sys
        os.environ["JMSISH_TRACE"] = "frm"
        logging.basicConfig(stream=sys.stdout)
        import jmsish
        connection = jmsish.connect({url!r})
    """)
    assert "close" in result.stdout.lower()


def test_loggers_escape_before_the_client_is_loaded():
    result = run_program(r"""
        import logging, sys, jmsish
        logging.basicConfig(stream=sys.stdout, format="%(message)s")
        logging.getLogger("jmsish.client").warning("a\nb")
    """)
    assert result.stdout == "a\\u000ab\n"


@pytest.mark.parametrize("patch", ["", "gevent.monkey.patch_all", "eventlet.monkey_patch"])
def test_threads_can_use_different_names_first(patch):
    if patch and find_spec(patch.partition(".")[0]) is None:
        pytest.skip("not installed")
    run_program(f"""
        import pkgutil, sys, warnings, jmsish
        if {patch!r}:
            warnings.simplefilter("ignore")
            pkgutil.resolve_name({patch!r})()
        import threading
        from operator import attrgetter

        names = "connect Worker JMSTemplate EmbeddedBroker broker aio.Worker app.Listeners testing codec.frames".split()
        barrier, found = threading.Barrier(len(names)), []

        def use(name):
            barrier.wait()
            found.append(attrgetter(name)(jmsish))

        sys.setswitchinterval(1e-5)
        threads = [threading.Thread(target=use, args=(name,)) for name in names]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(found) == len(names)
    """)


def test_package_of_a_pickled_factory_imports_none_of_its_modules():
    """Unpickling locks the factory's module before its package, so the opposite order could deadlock."""
    run_program("import sys, jmsish.sync; assert 'jmsish.sync.connection' not in sys.modules")


@needs_fork
def test_child_can_use_a_name_that_another_thread_was_loading():
    run_program("""
        import os, signal, sys, threading, warnings, jmsish

        loading, forking = threading.Event(), threading.Event()

        def pause_import(event, arguments):
            if event == "import" and arguments[0] == "jmsish.sync.session":
                loading.set()
                forking.wait()

        sys.addaudithook(pause_import)
        os.register_at_fork(before=forking.set)
        threading.Thread(target=getattr, args=(jmsish, "connect")).start()
        loading.wait()
        warnings.simplefilter("ignore", DeprecationWarning)  # about a fork with threads
        if os.fork() == 0:
            signal.alarm(30)
            jmsish.connect, jmsish.Worker
            os._exit(0)
        assert os.wait()[1] == 0
    """)


def test_freezegun_loads_nothing():
    pytest.importorskip("freezegun")
    run_program("""
        import sys, freezegun, jmsish
        with freezegun.freeze_time("2020-01-01"):
            assert "jmsish.sync" not in sys.modules
    """)


def test_first_use_under_freezegun_leaves_no_fake_classes():
    pytest.importorskip("freezegun")
    run_program("""
        import datetime, freezegun, jmsish
        with freezegun.freeze_time("2020-01-01"):
            jmsish.connect
        moment = datetime.datetime(2021, 1, 1, tzinfo=datetime.timezone.utc)
        assert jmsish.codec.encoder.encode(moment) == jmsish.codec.encoder.encode(jmsish.types.Timestamp(1609459200000))
        assert type(jmsish.types.Timestamp(0).to_datetime()) is datetime.datetime
    """)


def test_first_use_does_not_keep_a_patched_clock(url):
    run_program(f"""
        from unittest import mock
        import jmsish
        with mock.patch("time.time", return_value=1.0):
            jmsish.connect
        with jmsish.connect({url!r}) as connection:
            session = connection.create_session()
            session.create_producer("orders").send("order")
            assert session.create_consumer("orders").receive(30).jms_timestamp > 1000
    """)
