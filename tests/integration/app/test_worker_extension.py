"""Middleware, listener sets, routing by type and observers."""

import asyncio
import functools
from contextvars import ContextVar

import pytest

import jmsish
from tests.support.app import blocking_api, run_until, take, take_bodies

tenant = ContextVar("tenant", default=None)


@pytest.fixture
def async_worker(broker):
    with blocking_api("aio") as api:
        yield api.Worker(broker.url)


def send(broker, *bodies, **options):
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in bodies:
            jms.send("in", body, **options)


def tracing(name, events):
    def middleware(context, call_next):
        context.state.setdefault("path", []).append(name)
        result = call_next()
        events.append(name)
        return f"{name}({result})"

    return middleware


def test_middleware_runs_from_the_worker_inwards(worker, jms):
    events, listeners = [], jmsish.Listeners()
    listeners.middleware(tracing("set", events))
    worker.include(listeners)
    worker.include(listeners)

    @listeners.listener("in", middleware=[tracing("own", events)])  # declared after the include
    def handle(body: str, context):
        return "/".join(context.state["path"])

    worker.middleware(tracing("worker", events))
    with worker:
        assert jms.request("in", "a").body == "worker(set(own(worker/set/own)))"
    assert events == ["own", "set", "worker"]


def test_middleware_sees_decoding_errors_and_can_skip_or_catch(worker, broker):
    errors = []

    @worker.middleware
    def guard(context, call_next):
        context.send("audit", context.message.body)
        if context.message.body != "skip":
            try:
                call_next()
            except KeyError as error:
                errors.append(type(error))
            except jmsish.MessageFormatError as error:
                errors.append(type(error))
                raise

    @worker.listener("in", backoff=3600)
    def handle(order: dict, context):
        context.send("out", "shipped")
        raise KeyError

    send(broker, "skip", "{}", "not JSON")
    run_until(worker, processed=2, dead_lettered=1)
    assert errors == [KeyError, jmsish.MessageFormatError]
    assert take_bodies(broker.url, "audit", 2) == ["skip", "{}"]
    take(broker.url, "out", 0)


def remember_tenant(seen):
    def handle(body: str, context):
        seen.append((tenant.get(), dict(context.state)))
        tenant.set(body)
        context.state["user"] = body
        assert context.attempt == 2

    return handle


def test_each_attempt_has_its_own_state_and_context_variables(worker, broker):
    seen = []
    worker.listener("in", backoff=0)(remember_tenant(seen))
    send(broker, "north", "south")
    run_until(worker, processed=2)
    assert seen == 4 * [(None, {})]


def test_each_async_attempt_has_its_own_context_variables(async_worker, broker):
    seen = []

    @async_worker.listener("in", backoff=0)
    async def handle(body: str, context):
        await asyncio.sleep(0)
        remember_tenant(seen)(body, context)
        await asyncio.sleep(0)
        assert tenant.get() == body

    send(broker, "north", "south")
    run_until(async_worker, processed=2)
    assert seen == 4 * [(None, {})]


def test_async_middleware_surrounds_async_and_plain_handlers(async_worker, broker):
    @async_worker.middleware
    async def identify(context, call_next):
        tenant.set("north")
        context.send("out", await call_next())

    @async_worker.listener("in", type="async")
    async def coroutine(body: str):
        return f"async {tenant.get()}"

    async_worker.listener("in", middleware=[tracing("plain", [])])(lambda message: tenant.get())
    send(broker, "a", type="async")
    send(broker, "b")
    run_until(async_worker, processed=2)
    assert take_bodies(broker.url, "out", 2) == ["async north", "plain(north)"]


async def ignore(message):
    pass


async def forget_to_await(context, call_next):
    call_next()


@pytest.mark.parametrize(
    ("handler", "middleware"),
    [(ignore, forget_to_await), (functools.wraps(ignore)(lambda message: ignore(message)), tracing("plain", []))],
)
def test_coroutine_that_middleware_never_awaits_is_not_committed(async_worker, broker, handler, middleware):
    async_worker.listener("in", middleware=[middleware], max_attempts=1)(handler)
    send(broker, "a")
    run_until(async_worker, dead_lettered=1)
    assert "await" in take(broker.url, "in.dead")[0].properties["jmsish_error"]


@pytest.mark.parametrize(
    ("api", "handler", "middleware"),
    [
        (jmsish, print, forget_to_await),
        (jmsish.aio, ignore, tracing("plain", [])),
        (jmsish, print, lambda context: None),
        (jmsish, print, lambda context, call_next: (yield)),
        (jmsish, print, "audit"),
    ],
)
def test_unsuitable_middleware_is_refused_and_not_kept(api, handler, middleware):
    worker = api.Worker("vm://unused")
    worker.listener("in")(handler if handler is ignore else lambda message: None)
    with pytest.raises(TypeError, match="middleware"):
        worker.middleware(middleware)
    assert worker._middleware == []


@pytest.mark.safety
@pytest.mark.parametrize("has_default", [True, False])
def test_types_share_a_consumer_in_order(worker, jms, broker, has_default):
    seen = []
    worker.listener("in", type="placed")(lambda message: seen.append(("placed", broker.queue("in").consumer_count)))
    worker.listener("in", type="paid")(lambda message: seen.append(("paid", 1)))
    if has_default:
        worker.listener("in")(lambda message: seen.append(("other", 1)))
    for name in ("paid", "placed", "lost", None, "paid"):
        jms.send("in", "a", type=name)
    run_until(worker, processed=3 + 2 * has_default, dead_lettered=2 - 2 * has_default)
    assert seen == [(name, 1) for name in ("paid", "placed", *2 * has_default * ["other"], "paid")]
    reasons = [each.properties["jmsish_error"] for each in take(broker.url, "in.dead", 2 - 2 * has_default)]
    assert has_default or reasons[0].endswith("no listener handles the type 'lost'")
    assert [each.processed for each in worker.health.listeners] == [1, 2, *has_default * [2]]
    assert len({each.name for each in worker.health.listeners}) == 2 + has_default


@pytest.mark.parametrize(("second", "named"), [({"type": "a"}, "own type"), ({"concurrency": 2}, "same concurrency")])
def test_conflicting_listeners_are_refused(second, named):
    worker, listeners = jmsish.Worker("vm://unused"), jmsish.Listeners()
    worker.listener("in", type="a")(lambda message: None)
    listeners.listener("in", **second)(lambda message: None)
    with pytest.raises(ValueError, match=named):
        worker.include(listeners)


@pytest.mark.parametrize(
    ("destination", "options", "warns"),
    [("in", {}, True), ("in", {"selector": "n = 1"}, False), ("topic://t", {}, False), ("topic://a::b", {}, False)],
)
def test_competing_listeners_get_a_warning(worker, caplog, destination, options, warns):
    for _ in range(2):
        worker.listener(destination, **options)(lambda message: None)
    run_until(worker)
    assert ("compete" in caplog.text) == warns


def test_observer_sees_commits_and_dead_letters(worker, broker, caplog):
    events, out = [], broker.declare_queue("out")
    worker.observer(lambda context, error: 1 / 0)

    @worker.observer
    def observe(context, error):
        events.append((context.message.body, context.state, repr(error), out.depth))

    @worker.listener("in", max_attempts=2, backoff=0)
    def handle(body: str, context):
        context.state["attempt"] = context.attempt
        context.send("out", str(int(body)))

    send(broker, "1", "")
    run_until(worker, processed=1, dead_lettered=1)
    error = repr(ValueError("invalid literal for int() with base 10: ''"))
    assert events == [("1", {"attempt": 1}, "None", 1), ("", {"attempt": 2}, error, 1)]
    assert caplog.text.count("an observer failed") == 2
    [listener] = worker.health.listeners
    assert (listener.retried, listener.errors, sum(listener.duration_counts)) == (1, {"ValueError": 2}, 3)


def test_private_methods_of_middleware_are_left_alone(worker, jms):
    class Timer:
        starts = 0

        def _on_start(self):
            self.starts += 1

        def __call__(self, context, call_next):
            self._on_start()
            return call_next()

    worker.listener("in", middleware=[timer := Timer()])(lambda message: None)
    jms.send("in", "1")
    run_until(worker, processed=1)
    assert timer.starts == 1


def test_subclass_may_have_a_clock_of_its_own(worker, broker):
    getattr(worker, "_target", worker)._clock = object()
    worker.listener("in")(lambda message: None)
    send(broker, "a")
    run_until(worker, processed=1)


def test_send_copies_even_empty_properties():
    context = jmsish.ListenerContext()
    properties = {}
    context.send("out", "first", properties=properties)
    properties["is_last"] = True
    assert context.sent[0].options["properties"] == {}
