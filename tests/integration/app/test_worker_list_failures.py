"""What pauses and bad messages cost a listener with `list_size`, in virtual time."""

from contextlib import ExitStack

import pytest

import jmsish
from jmsish.testing import Harness, VirtualClock
from tests.support.scenarios.list_scenarios import fail_on, report, spell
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


class TestRequeue:
    @pytest.mark.parametrize(
        ("source", "options"),
        [("in", {}), ("topic://in", {"subscription": "s", "shared": True})],
        ids=["queue", "topic"],
    )
    def test_bad_message_holds_up_no_other_and_is_retried_alone(self, service, source, options):
        service.start(fail_on("b"), source, list_size=4, list_wait=60, retry="requeue", max_attempts=3, **options)
        service.send("abcdefgh", source)
        service.advance(0)
        assert spell(service.calls) == "abcd ab a b cd efgh"
        service.advance(4)
        assert spell(service.calls[6:]) == "b b"
        assert service.dead == ["b"]

    def test_retry_does_not_shorten_the_list_among_which_it_arrives(self, service):
        service.start(report("a"), list_size=3, list_wait=60, retry="requeue", max_attempts=2)
        service.send("abcd")
        service.advance(2)
        service.send("ef")
        service.advance(0)
        assert spell(service.calls) == "abc def a"
        assert service.dead == ["a"]

    def test_no_more_retries_wait_than_a_list_has_messages(self, service):
        service.start(report("ab"), list_size=2, list_wait=60, retry="requeue", max_attempts=2)
        service.send("abc")
        service.advance(2)
        assert sorted(service.dead) == ["a", "b"]

    def test_stop_handles_the_list_and_gives_back_the_retry(self, service):
        service.start(report("a"), list_size=3, list_wait=60, retry="requeue", max_attempts=2)
        service.send("abcd")
        service.advance(2)
        service.worker.stop()
        assert spell(service.calls) == "abc d"
        service.harness.start(service.worker)
        service.advance(0)
        assert service.dead == ["a"]


def run_outage(is_reported, retry_after, max_pause):
    """Let 20 messages meet an outage of 30 seconds. Return the service, and the bodies of its dead letters."""

    def call_api(bodies, context):
        if service.now >= 30:
            return
        if not is_reported:
            raise jmsish.DependencyDown(retry_after=retry_after)
        report(bodies, pause_for(retry_after))(bodies, context)

    with Service() as service:
        service.send(numbers(20))
        service.start(call_api, list_size=20, max_pause=max_pause)
        service.advance(40)
        return service, service.dead


class TestFailInAnOutage:
    @pytest.mark.parametrize("max_pause", [None, 10])
    @pytest.mark.parametrize("retry_after", [None, 4])
    def test_has_the_same_effect_as_raising(self, retry_after, max_pause):
        raising, expected_dead = run_outage(False, retry_after, max_pause)
        reporting, dead = run_outage(True, retry_after, max_pause)
        assert reporting.calls == raising.calls
        assert reporting.times == raising.times
        assert reporting.worker.health.paused == raising.worker.health.paused
        assert dead == expected_dead

    def test_longest_retry_after_applies_and_only_the_paused_messages_come_again(self, service):
        errors = {"a": pause_for(1)("a"), "c": jmsish.DeadLetter(), "d": pause_for(9)("d")}
        service.send("abcd")
        service.start(report(errors, errors.pop))
        service.advance(0)
        assert service.dead == ["c"]
        assert "is paused" in service.worker.health.problem
        service.advance(9)
        assert spell(service.calls) == "abcd ad"
        assert service.times == [0, 9]

    @pytest.mark.parametrize(
        ("retried", "calls"), [("a", "a a a a b b c d"), ("abcd", "a a a a b b c d"), ("b", "a a a b b b c d")]
    )
    def test_one_message_probes_beside_retries_and_each_has_its_own_max_pause(self, service, retried, calls):
        def choose_error(body):
            return KeyError() if body in retried and service.now == 0 else jmsish.DependencyDown()

        def call_api(bodies, context):
            if service.now < 5:
                report(bodies, choose_error)(bodies, context)

        service.send("abcd")
        service.start(call_api, max_pause=3, max_backoff=1)
        service.advance(5)
        assert spell(service.calls[1:]) == calls
        assert service.dead == ["a"]

    def test_paused_message_does_not_hold_up_the_retries_ahead_of_it(self, service):
        def call_api(bodies, context):
            report("c", jmsish.DependencyDown)(bodies, context)
            if service.now < 2:
                report("ab", KeyError)(bodies, context)

        service.send("abc")
        service.start(call_api, max_backoff=1)
        service.advance(2)
        assert spell(service.calls) == "abc a b a b c"

    def test_max_pause_of_zero_costs_only_the_reported_messages(self, service):
        service.send("abcd")
        service.start(report("bd", jmsish.DependencyDown), max_pause=0)
        service.advance(0)
        assert spell(service.calls) == "abcd"
        assert service.dead == ["b", "d"]


class TestFail:
    def test_backoffs_run_together_and_later_messages_wait(self, service):
        service.send("abcdef")
        service.start(report("acd"), list_size=4, max_attempts=3)
        service.advance(3)
        assert spell(service.calls) == "abcd a c d a c d ef"
        assert service.times == [0, 1, 1, 1, 3, 3, 3, 3]
        assert service.dead == [*"acd"]

    def test_held_messages_regain_their_order_after_each_retry(self, service):
        for body in "abc":
            service.send(body, message_id=f"ID:{body}")
        service.start(report("abc"))
        service.advance(1)
        assert spell(service.calls) == "abc a b c"
        assert service.worker.health.listeners[0].held == ("ID:a", "ID:b", "ID:c")

    def test_each_error_has_its_usual_meaning(self, service):
        errors = {"a": jmsish.DependencyDown(retry_after=10), "b": KeyError(), "c": jmsish.DeadLetter()}
        observed = []

        def fail_once(bodies, context):
            report(errors, errors.pop)(bodies, context)

        @service.worker.observer
        def observe(context, error):
            observed.append((service.now, context.message.body, context.attempt, error is None))

        service.send("abcd")
        service.start(fail_once)
        service.advance(10)
        assert observed == [(0, "d", 1, True), (0, "c", 1, False), (10, "a", 1, True), (10, "b", 2, True)]

    def test_harness_raises_the_error(self, service):
        service.send("ab")
        service.start(report("ab"))
        with pytest.raises(KeyError, match="a"):
            service.harness.wait_until_idle()

    def test_handler_that_raises_afterwards_is_halved_without_using_an_attempt(self, service):
        def act(bodies, context):
            if len(bodies) == 4:
                context.fail(0, jmsish.DeadLetter())
                raise KeyError

        service.send("abcd")
        service.start(act)
        service.advance(0)
        assert spell(service.calls) == "abcd ab cd"
        assert service.worker.health.failures == 0

    def test_middleware_that_calls_again_forgets_the_failures_of_the_call_that_raised(self, service):
        def retry(context, call_next):
            context.fail(2, jmsish.DeadLetter())
            try:
                call_next()
            except KeyError:
                call_next()

        def act(bodies, context):
            if len(service.calls) == 1:
                context.fail(0, jmsish.DeadLetter())
                raise KeyError

        retry.takes_lists = True
        service.send("abc")
        service.start(act, middleware=[retry])
        service.advance(0)
        assert service.dead == ["c"]

    @pytest.mark.parametrize(
        ("index", "error", "expected"),
        [
            (1, KeyError(), ValueError),
            (-1, KeyError(), ValueError),
            ("0", KeyError(), TypeError),
            (0, KeyError, TypeError),
            (0, SystemExit(), TypeError),
        ],
    )
    def test_invalid_argument_is_refused(self, service, index, error, expected):
        service.send("a")
        service.start(lambda bodies, context: context.fail(index, error))
        with pytest.raises(expected, match="must be"):
            service.harness.wait_until_idle()

    def test_is_refused_in_an_ordinary_handler(self, service):
        service.send(['["a"]'])
        service.start(report("a"), list_size=None)
        with pytest.raises(jmsish.IllegalStateError, match="list_size"):
            service.harness.wait_until_idle()

    def test_is_refused_after_the_call(self, service):
        contexts = []
        service.send("ab")
        service.start(lambda bodies, context: contexts.append(context))
        service.advance(0)
        with pytest.raises(jmsish.IllegalStateError, match="has returned"):
            contexts[0].fail(0, KeyError())

    def test_direct_call_shows_the_failures(self):
        context = jmsish.ListenerContext()
        assert context.failed == {}
        context.fail(2, error := KeyError())
        assert context.failed == {2: error}

    @pytest.mark.parametrize(("result", "warnings"), [(None, 0), ([], 1)])
    def test_returned_value_is_logged_once(self, service, caplog, result, warnings):
        service.send("abcd")
        service.start(lambda bodies, context: result, list_size=2)
        service.advance(0)
        assert caplog.text.count("context.fail(index, error)") == warnings


def test_observer_sees_only_the_message_that_expires_in_a_paused_list():
    worker = jmsish.Worker()
    observed = []
    worker.observer(lambda context, error: observed.append([message.body for message in context.messages]))

    @worker.listener("in", list_size=3)
    def pause(bodies: list[str]):
        raise jmsish.DependencyDown(retry_after=60)

    with Harness() as harness:
        harness.send("in", "a", time_to_live=30)
        harness.send("in", "b")
        harness.send("in", "c")
        harness.start(worker)
        harness.advance(1, raise_errors=False)
    assert observed == [["a"]]
