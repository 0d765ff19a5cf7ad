"""A call that cannot keep a message in the session's mode logs one warning, and a harmless call logs none."""

import pytest

import jmsish
from tests.support.jms.steps import MODES, create_env, describe, expect


@pytest.mark.parametrize("mode", ["auto", "dups_ok", "none"])
async def test_recover_after_a_receive_warns_once_for_each_session(api, mode, caplog):
    env = await create_env(api, mode, "m1 m2 m3 m4")
    for count, bodies in enumerate((["m1", "m2"], ["m3", "m4"]), 1):
        session = await env.connection.create_session(**MODES[mode])
        consumer = await session.create_consumer(env.destination, prefetch=0)
        await session.recover()
        assert len(caplog.messages) == count - 1
        for body in bodies:
            await expect(consumer, body)
            await session.recover()
        assert len(caplog.messages) == count
    assert f"recover() cannot bring back a message that {mode.upper()} mode" in caplog.messages[0]
    assert "INDIVIDUAL or CLIENT" in caplog.messages[0]


async def test_recover_in_a_listener_does_not_warn_even_if_repeated(api, caplog):
    env = await create_env(api, "auto", "m1")
    log = api.log()

    async def listener(message):
        if not message.jms_redelivered:
            await env.session.recover()
            await env.session.recover()
        log.add(message.body)

    (await env.consumer()).listener = listener
    assert await log.wait_for_count(2) == ["m1", "m1"]
    assert caplog.messages == []


@pytest.mark.parametrize("mode", MODES)
async def test_ack_type_warns_once_where_it_is_ignored(api, mode, caplog):
    env = await create_env(api, mode, "m1 m2 m3")
    accepted, *refused = await expect(await env.consumer(), "m1 m2 m3")
    accepted.properties["JMS_AMQP_ACK_TYPE"] = 1
    assert caplog.messages == []
    for message in refused:
        message.set_int_property("JMS_AMQP_ACK_TYPE", 2)
    expected = 0 if mode in ("client", "individual") else 1
    assert caplog.text.count(f"JMS_AMQP_ACK_TYPE has no effect in {mode.upper()} mode") == expected


@pytest.mark.parametrize("mode", ["auto", "dups_ok", "none", "transacted"])
async def test_ack_type_that_cannot_return_the_message_raises(api, mode):
    env = await create_env(api, mode, "m1")
    (message,) = await expect(await env.consumer(), "m1")
    for ack_type in (3, 4, 5):
        with pytest.raises(jmsish.IllegalStateError, match=f"INDIVIDUAL or CLIENT mode, not {mode.upper()}"):
            message.set_int_property("JMS_AMQP_ACK_TYPE", ack_type)
    assert "JMS_AMQP_ACK_TYPE" not in message.properties


@pytest.mark.parametrize(("ack_type", "calls"), [(2, "m1 m2"), (4, "m1 m1[R2] m2")])
async def test_automatic_listener_drops_a_rejected_message_and_gets_a_returned_one_again(api, ack_type, calls):
    env, log = await create_env(api, "auto", "m1 m2"), api.log()

    async def listener(message):
        log.add(describe(message))
        if message.body == "m1" and (ack_type == 2 or not message.jms_redelivered):
            message.set_int_property("JMS_AMQP_ACK_TYPE", ack_type)

    (await env.consumer()).listener = listener
    assert await log.wait_for_count(len(calls.split())) == calls.split()


@pytest.mark.parametrize("calls", ["", "acknowledge", "acknowledge commit", "commit acknowledge"])
async def test_close_warns_if_an_acknowledge_stood_in_for_the_commit(api, calls, caplog):
    env = await create_env(api, "transacted", "m1")
    (message,) = await expect(await env.consumer(), "m1")
    for call in calls.split():
        await (env.session.commit() if call == "commit" else message.acknowledge())
    await env.session.close()
    assert ("acknowledge() has no effect" in caplog.text) == (calls == "acknowledge")
    await env.queue.assert_depth(0 if "commit" in calls else 1)
