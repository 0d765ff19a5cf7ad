"""Which calls of the exception listener a close waits for, once a lost connection has stopped a message listener."""

import pytest

import jmsish
from tests.support.jms.steps import completion_callback, result_or_error


async def open_service(api, log):
    """Return a connection with a message listener, a session, and a producer whose next send waits."""
    api.start_broker().declare_queue("events", max_messages=1, overflow="block")
    connection = await api.connect(cuttable=True, close_timeout=300)

    async def on_error(error):
        log.add("reporting")
        await log.wait_for("may end")
        log.add("reported")

    connection.exception_listener = on_error
    (await (await connection.create_session()).create_consumer("commands")).listener = print
    session = await connection.create_session()
    producer = await session.create_producer("events")
    await producer.send("e1")
    return connection, session, producer


async def lose_send(api, connection, producer):
    sending = await api.spawn(result_or_error(producer.send("e2")))
    await api.eventually(lambda: len(connection._core.notifier.waiting_calls) == 1, lambda: "the send did not wait")
    api.cut(connection)
    assert isinstance(await sending, jmsish.ConnectionLostError)


@pytest.mark.parametrize("target", ["connection", "session", "producer"])
async def test_close_is_not_stalled_by_the_report_of_an_error_that_a_send_has_raised(api, target):
    log = api.log()
    connection, session, producer = await open_service(api, log)
    await lose_send(api, connection, producer)
    await {"connection": connection, "session": session, "producer": producer}[target].close()
    log.add("may end")
    await log.wait_for("reported")
    await connection.close()


@pytest.mark.parametrize("is_raised", [False, True])
async def test_connection_close_waits_for_the_report(api, monkeypatch, is_raised):
    """The program may end after the close, which would cut off an alert."""
    if is_raised:  # A slow machine could outlast the short wait.
        monkeypatch.setattr("jmsish._api.deadline._REPEATED_REPORT_SECONDS", 300)
    log = api.log()
    connection, _, producer = await open_service(api, log)
    if is_raised:
        await lose_send(api, connection, producer)
    else:
        api.cut(connection)
    await log.wait_for("reporting")

    async def close():
        await connection.close()
        log.add("closed")

    closing = await api.spawn(close())
    await api.round_trips(3)
    log.add("may end")
    await closing
    assert log.items == ["reporting", "may end", "reported", "closed"]


async def test_close_still_waits_for_the_completion_that_precedes_the_report(api):
    log = api.log()
    connection, _, producer = await open_service(api, log)

    async def on_completion(message, error):
        log.add("completing")
        await log.wait_for("may complete")
        log.add("completed")

    api.broker.declare_queue("audit")
    other = await (await connection.create_session()).create_producer("audit")
    await other.send("a1", on_completion=completion_callback(api, on_completion))
    await log.wait_for("completing")
    await lose_send(api, connection, producer)
    closing = await api.spawn(connection.close())
    await api.round_trips(3)
    assert not closing.done()
    log.add("may complete")
    await closing
    assert "completed" in log.items
    log.add("may end")
    await log.wait_for("reported")
