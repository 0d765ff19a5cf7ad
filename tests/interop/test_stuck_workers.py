"""``jmsish worker --processes`` on real brokers, with faults that could keep it from ever making progress."""

import re

import pytest

import jmsish
from tests.interop.brokers import Artemis
from tests.interop.support import drain, drain_queue, fill, on_brokers
from tests.support.docs.pages import ROOT
from tests.support.supervision import HEADER, ONE, QUICK, posix_only, run_worker_command

pytestmark = pytest.mark.extended

TASKS = """
@worker.listener({source!r}, dead_letter={dead!r}, concurrency={concurrency}, time_limit=0.5)
def handle(body: str, context):
    while body.startswith("hang"):
        time.sleep(1000)
    context.send({target!r}, body)
"""
GOOD = [f"good {number:02}" for number in range(40)]
HANGING = ["hang 1", "hang 2"]
DEAD_LETTER_TIMEOUT = 280  # Artemis counts only some kills, so it takes about 40 of them


@on_brokers("bundled", "artemis", "rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, 3])
def test_only_the_hanging_messages_are_dead_lettered(server, tmp_path, concurrency):
    source, target, dead = (server.create_queue().name for _ in range(3))
    fill(server.url, source, [*GOOD[:5], HANGING[0], *GOOD[5:10], HANGING[1], *GOOD[10:]])
    code = TASKS.format(source=source, target=target, dead=dead, concurrency=concurrency)
    (tmp_path / "tasks.py").write_text(HEADER + QUICK + code)
    with (
        run_worker_command(tmp_path, server.url, "tasks", "--processes", "2") as command,
        jmsish.connect(server.url) as connection,
    ):
        consumer = connection.create_session().create_consumer(dead)
        assert sorted(consumer.receive(DEAD_LETTER_TIMEOUT).body for _ in HANGING) == HANGING
        assert sorted(drain_queue(server.url, target, len(GOOD))) == GOOD
        command.wait_until_ready()  # the other process can dead-letter before the killed one has been replaced
        assert command.stop() == 0
        assert drain(consumer) == []
    assert drain_queue(server.url, source) == []


GIL_SECONDS = 100  # above Artemis's default idle timeout of 60 s
HOLDS_GIL = f"""
import ctypes
import time

@worker.listener("in")
def handle(message, context):
    if not os.path.exists("called"):
        pathlib.Path("called").touch()
        time.sleep(2)  # the timers have then seen all of the broker's frames
        ctypes.PyDLL(None).sleep({GIL_SECONDS})  # keeps the GIL
        context.send("out", "first call")
    else:
        context.send("out", "second call")
"""


class PatientArtemis(Artemis):
    """Artemis with the setting that the guide recommends for calls that hold the GIL."""

    def configure(self):
        super().configure()
        (setting,) = re.findall(r"amqpIdleTimeout=\d+", (ROOT / "docs/how-to/runtimes.md").read_text("utf-8"))
        config = self.folder / "instance/etc/broker.xml"
        config.write_text(config.read_text().replace("</acceptor>", f";{setting}</acceptor>"))


@posix_only
@pytest.mark.parametrize(("launcher", "committed"), [(Artemis, "second call"), (PatientArtemis, "first call")])
def test_call_that_holds_the_gil_commits_only_with_a_longer_idle_timeout(tmp_path, launcher, committed):
    (tmp_path / "tasks.py").write_text(HEADER + HOLDS_GIL)
    with launcher(tmp_path / "broker") as server, run_worker_command(tmp_path, server.url, "tasks", *ONE) as command:
        fill(server.url, "in", ["a"])
        with jmsish.connect(server.url) as connection:
            assert connection.create_session().create_consumer("out").receive(3 * GIL_SECONDS).body == committed
        assert len(command.pids) == 1  # without a time_limit, silence does not kill the process


@on_brokers("rabbitmq")
@pytest.mark.parametrize(("length", "options"), [(253, ""), (248, "retry='requeue'")], ids=["dead-letter", "delay"])
def test_derived_queue_name_that_is_too_long_ends_the_command(server, tmp_path, length, options):
    name = server.create_queue("missing").name.ljust(length, "x")
    code = f"worker = jmsish.Worker(declare=True)\nworker.listener({name!r}, {options})(lambda message: None)"
    (tmp_path / "tasks.py").write_text(HEADER + code)
    with run_worker_command(tmp_path, server.url, "tasks", *ONE) as command:
        assert command.wait() == 1
    assert "up to 255 bytes" in command.log
