"""A seeded sample of the sweep. `tox -e sweep` runs all of it."""

import logging
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.generated.sweep.campaign import EMULATED, SCRIPTED, Site, describe_problems, sweep, sweep_endings
from tests.generated.sweep.early_programs import EARLY_PROGRAMS
from tests.generated.sweep.faults import Fault
from tests.generated.sweep.programs import ONLY_RABBITMQ, PROGRAMS


def check_sample(site, name, every):
    problems = describe_problems(site, name, sweep(site, name, every=every, second_faults=1))
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("name", PROGRAMS)
def test_simulated_faults(name):
    check_sample(Site("batched"), name, every=60)


@pytest.mark.parametrize("name", PROGRAMS)
def test_simulated_faults_on_emulations(name):
    for broker in EMULATED:
        check_sample(Site("split", broker), name, every=120)


@pytest.mark.parametrize("name", sorted(ONLY_RABBITMQ))
def test_simulated_faults_during_the_copy_of_a_dead_letter(name):
    check_sample(Site("split", SCRIPTED), name, every=20)


@pytest.mark.parametrize("mode", ["threads", "asyncio"])
@pytest.mark.parametrize("name", PROGRAMS)
def test_faults_on_sockets(name, mode):
    check_sample(Site(mode), name, every=60)


@pytest.mark.parametrize(
    ("name", "broker", "plan"),
    [
        pytest.param("move", "bundled", "cut:down:10 cut:up:9", id="loss-during-restored-declare"),
        pytest.param("move", "activemq", "cut:down:7 cut:up:5", id="two-losses-during-create-session"),
        pytest.param("move", "activemq", "stall:up:11", id="second-commit-after-unanswered-rollback"),
        pytest.param("move_with_siblings", "activemq", "cut:up:12", id="loss-while-adding-a-sibling"),
        pytest.param("recover", "bundled", "cut:up:8", id="loss-during-recover"),
        pytest.param("listen_without_failover", "bundled", "cut:down:11", id="loss-during-redelivery"),
        pytest.param("outlive_requester", "bundled", "after:down:12", id="loss-after-broker-closed-producer"),
        pytest.param("send_and_close_resending", "bundled", "cut:up:7", id="loss-during-producer-close"),
        pytest.param("send_and_close_resending", "bundled", "stall:up:8", id="producer-close-times-out"),
        pytest.param("send_and_close_connection_resending", "bundled", "cut:up:8", id="loss-during-close"),
    ],
)
def test_narrow_windows(name, broker, plan):
    faults = [Fault.parse(text) for text in plan.split()]
    case = Site("batched", broker).run(name, faults)
    assert case.proxy.fired == faults
    assert not case.problems


def check_endings(site, name, endings, every=1):
    problems = describe_problems(site, name, sweep_endings(site, name, endings=endings, every=every))
    assert not problems, "\n".join(problems)


needs_signals = pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="needs POSIX signals")


@pytest.mark.parametrize("name", EARLY_PROGRAMS)
def test_simulated_early_ends(name):
    pytest.importorskip("anyio")
    for site in (Site("batched"), *(Site("split", broker) for broker in EMULATED)):
        check_endings(site, name, site.endings, every=20)


@needs_signals
@pytest.mark.parametrize("name", EARLY_PROGRAMS)
def test_early_ends_by_signals(name):
    check_endings(Site("threads"), name, ("ctrl-c", "twice", "alarm"), every=10)


@needs_signals
@pytest.mark.parametrize(
    ("name", "mode", "broker", "ending"),
    [
        ("failed_block_transacted", "threads", "bundled", "alarm"),
        ("failed_block_with_callback_transacted", "batched", "artemis", "cancel"),
        ("good_block_always", "batched", "bundled", "timeout"),
        ("repeated_commit_always", "batched", "bundled", "timeout"),
        ("commit_with_callback_transacted", "batched", "artemis", "cancel"),
        ("rollback_before_listening_transacted", "split", "bundled", "timeout"),
        ("rollback_before_polling_transacted", "split", "bundled", "timeout"),
        ("close_consumer_narrow", "split", "bundled", "timeout"),
        ("close_consumer_narrow", "split", "activemq", "timeout"),
        ("create_consumer_auto", "split", "bundled", "cancel"),
        ("recover_client", "split", "bundled", "timeout"),
        ("recover_client", "split", "rabbitmq", "timeout"),
    ],
)
def test_early_ends_of_drains_and_discharges(name, mode, broker, ending):
    check_endings(Site(mode, broker), name, [ending])


def test_early_ends_by_gevent():
    pytest.importorskip("gevent")
    arguments = "--endings gevent --modes threads --brokers bundled --only failed_block_transacted".split()
    command = [sys.executable, "-m", "gevent.monkey", "--module", "tests.generated.sweep", *arguments]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[3], text=True)
    assert output.endswith(" 0 failed\n")
    assert ", 0 faults" not in output


def test_simulation_repeats_its_frames(caplog):
    def list_frames():
        caplog.clear()
        Site("split").run("template_request_failover", [Fault.parse("cut:down:15")])
        return [record.message for record in caplog.records if record.name == "sweep"]

    caplog.set_level(logging.INFO, "sweep")
    frames = list_frames()
    assert frames and all(list_frames() == frames for _ in range(5))
