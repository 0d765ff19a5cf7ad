"""The recipes in the guide to queue operations. Subclasses supply the fixtures of `queue_scenarios`."""

import asyncio
from contextlib import closing

import pytest

import jmsish
from tests.support.app import TIMEOUT, wait_for
from tests.support.docs.pages import PYTEST, code_blocks, run_python
from tests.support.scenarios.queue_scenarios import QueueFixtures, Trap

READINESS, GAUGE, FIXTURE, DEPLOYMENT = code_blocks("docs/how-to/queue-operations.md", "python")


class RecipeScenarios(QueueFixtures):
    @pytest.fixture
    def rename(self, url, name, monkeypatch):
        """A function that gives a recipe queues of its own."""
        monkeypatch.setenv("JMSISH_URL", url)
        return lambda recipe: recipe.replace('"orders', f'"{name}').replace('"invoices', f'"{name}.invoices')

    def test_readiness_recipe(self, url, monkeypatch):
        async def probe(trap):
            async with module["jms"]:
                assert await module["check_readiness"]() == {"status": "ready"}
                trap.close()
                with pytest.raises(module["HTTPException"], match="503"):
                    await module["check_readiness"]()

        pytest.importorskip("fastapi")
        with closing(Trap(url)) as trap:
            monkeypatch.setenv("JMSISH_URL", trap.url)
            exec(READINESS.replace("timeout=2", "timeout=60"), module := {})
            asyncio.run(probe(trap))

    def test_gauge_recipe(self, name, product, session, fill, rename):
        fill(name, 2)
        assert session.create_consumer(name).receive(TIMEOUT)  # a running job
        exec(rename(GAUGE).replace("timeout=2", "timeout=60"), module := {})
        with module["jms"]:
            (gauge,) = module["registry"].collect()
        backlog = 1 if product == "rabbitmq" else 2
        assert [(sample.labels, sample.value) for sample in gauge.samples] == [({"queue": name}, backlog)]

    def test_fixture_recipe(self, name, fill, rename, tmp_path):
        fill(name, 2)
        (tmp_path / "test_orders.py").write_text(rename(FIXTURE), encoding="utf-8")
        assert "1 passed" in run_python(*PYTEST, "--rootdir=.", cwd=tmp_path).stdout

    def test_deployment_recipe(self, other, name, fill, rename, own_nodes):
        fill(f"{name}.v1", 1)
        with pytest.raises(SystemExit, match="still in use"):
            exec(rename(DEPLOYMENT), {})
        other.purge_queue(f"{name}.v1")
        for _ in range(2):
            exec(rename(DEPLOYMENT), {})
        assert own_nodes() == {name, f"{name}.dead", f"{name}.invoices"}
        other.declare_queue(name, exclusive_consumer=True)

    def test_deployment_recipe_keeps_a_queue_whose_retry_waits(self, url, other, name, product, rename):
        """The backoff is long, so that the retry cannot fall due during the test."""
        worker = jmsish.Worker(url, declare=True)

        @worker.listener(f"{name}.v1", retry="requeue", max_attempts=2, backoff=800, max_backoff=800)
        def fail(body: str):
            raise ValueError(body)

        with worker:
            other.send(f"{name}.v1", "order")
            if product == "rabbitmq":
                wait_for(lambda: other.queue_info(f"{name}.v1.delay.800000").available)
            else:
                wait_for(lambda: other.queue_info(f"{name}.v1").delayed)
        wait_for(lambda: not other.queue_info(f"{name}.v1").consumer_count)
        with pytest.raises(SystemExit, match="still in use"):
            exec(rename(DEPLOYMENT).replace("8000", "800000"), {})
        assert other.queue_info(f"{name}.v1") is not None
