"""Further variants of the tests that run ``jmsish worker`` as a process. CI runs one of each kind."""

import pytest

from tests.compatibility.docs import test_recipes as recipes
from tests.integration.cli import test_worker_recovery as recovery
from tests.support.app import take_bodies
from tests.support.docs.pages import code_blocks
from tests.support.supervision import ONE, jms, send, start

__all__ = ["jms", "start"]  # fixtures

pytestmark = pytest.mark.extended


@pytest.fixture
def shop(tmp_path, broker):
    return recipes.Shop(tmp_path, broker)


def test_coroutine_that_blocks_its_loop_is_killed(start, jms, tmp_path):
    recovery.test_stuck_coroutine_is_killed_with_its_stack_even_after_a_stop_signal(start, jms, tmp_path, "loop")


def test_leak_in_an_asyncio_worker_costs_no_good_message(start, broker, jms):
    recovery.test_leak_costs_no_good_message_and_a_huge_one_uses_its_attempts(start, broker, jms, "jmsish.aio")


def test_async_factory_recipe_works_without_processes(shop, broker):
    recipes.test_async_factory_opens_and_closes_the_database_once(shop, broker, options="")


def test_observer_retires_an_asyncio_worker(shop, broker):
    recipes.test_observer_retires_a_process_without_an_error_or_a_repeat(shop, broker, "jmsish.aio")


def test_sentry_recipe_works_in_an_asyncio_worker(shop):
    recipes.test_sentry_gets_one_event_for_each_final_failure(shop, "jmsish.aio")


def test_process_pool_of_the_runtimes_guide_works_and_stops(start, broker, jms):
    command = start(code_blocks("docs/how-to/runtimes.md", "python")[0], *ONE)
    send(jms, "a", queue="documents")
    assert take_bodies(broker.url, "rendered") == ["A"]
    assert command.stop() == 0
