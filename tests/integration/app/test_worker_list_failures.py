"""What pauses and bad messages cost a listener with `list_size`, in virtual time."""

from contextlib import ExitStack

import pytest

import jmsish
from jmsish.testing import Harness, VirtualClock
from tests.support.scenarios.list_scenarios import fail_on, spell
from tests.support.scenarios.shared_commit_scenarios import numbers


class Service(ExitStack):
    """A listener in a harness, with a record of its calls."""

    def __init__(self):
        super().__init__()
        self._clock = VirtualClock()
        self._started_at = self._clock()
        self.harness = self.enter_context(Harness(clock=self._clock))
        self.worker = jmsish.Worker()
        self.calls = []
        self.times = []
        self.returned = []
        """The calls that have not raised."""

    @property
    def now(self):
        return round(self._clock() - self._started_at, 3)

    @property
    def dead(self):
        return [letter.body for letter in self.harness.sent("dead")]

    def send(self, bodies, destination="in", **options):
        for body in bodies:
            self.harness.send(destination, body, **options)

    def start(self, act, source="in", **options):
        @self.worker.listener(source, dead_letter="dead", **{"list_size": 8} | options)
        def store(bodies: list[str], context):
            self.calls.append(bodies)
            self.times.append(self.now)
            result = act(bodies, context)
            self.returned.append(bodies)
            return result

        self.harness.start(self.worker)

    def advance(self, seconds):
        self.harness.advance(seconds, raise_errors=False)


@pytest.fixture
def service():
    with Service() as service:
        yield service


def pause_for(seconds):
    return lambda text: jmsish.DependencyDown(text, retry_after=seconds)


class TestPauses:
    @pytest.mark.parametrize("interval", [10, 30], ids=["alone", "beside two other processes"])
    def test_rate_limit_keeps_getting_whole_lists(self, service, interval):
        def call_api(bodies, context):
            if service.now < interval * len(service.returned):
                raise jmsish.DependencyDown(retry_after=10)

        service.send("abcdefghijkl")
        service.start(call_api, list_size=4)
        service.advance(2 * interval)
        assert spell(service.returned) == "abcd efgh ijkl"
        assert service.worker.health.problem is None

    def test_long_ban_sets_only_one_message_apart(self, service):
        def call_api(bodies, context):
            if service.now < 100:
                raise jmsish.DependencyDown(retry_after=10)

        service.send("abcdefgh")
        service.start(call_api)
        service.advance(100)
        assert spell(service.returned) == "a bcdefgh"
        assert service.times == [*range(0, 101, 10), 100]

    @pytest.mark.slow
    @pytest.mark.parametrize(("retry_after", "seconds"), [(None, 8), (2, 28)])
    def test_messages_ahead_of_one_that_pauses_do_not_expire(self, service, retry_after, seconds):
        *innocent, guilty = bodies = numbers(100)
        service.send(bodies, time_to_live=30)
        service.start(fail_on(guilty, pause_for(retry_after)), list_size=100)
        service.advance(seconds)
        assert sum(service.returned, []) == innocent

    def test_list_that_is_too_long_for_a_timeout_is_halved_after_each_wait(self, service):
        def store(bodies, context):
            if len(bodies) > 2:
                raise TimeoutError

        service.send("abcdefghi")
        service.start(store, list_size=9, pause_on=TimeoutError)
        service.advance(4)
        assert spell(service.calls) == "abcdefghi a bcdefghi bcde bc de fghi fg hi"
        assert service.times == [0, 1, 1, 2, 3, 3, 3, 4, 4]

    @pytest.mark.parametrize("max_pause", [0, 1])
    @pytest.mark.parametrize("retry_after", [None, 1])
    def test_max_pause_costs_only_the_message_that_pauses_alone(self, service, max_pause, retry_after):
        service.send("abcdefgh")
        service.start(fail_on("d", pause_for(retry_after)), max_pause=max_pause)
        service.advance(15)
        assert service.dead == ["d"]
        assert sum(service.returned, []) == [*"abcefgh"]

    def test_message_that_expires_during_a_pause_is_left_out(self, service):
        service.send("a")
        service.send("b", time_to_live=5)
        service.send("c")
        service.start(fail_on("b", pause_for(10)))
        service.advance(10)
        assert spell(service.calls) == "abc ac"
