"""Subscription lifetime, sharing, naming and removal (JMS 3.1, 4.2 and 8.3).

A "plain" subscription is neither durable nor shared.
"""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import describe, expect, numbered, receive_all, result_or_error
from tests.support.jms.topics import (
    DURABLE_TYPES,
    NAMED_TYPES,
    SUBSCRIPTION_TYPES,
    Client,
    create_client,
    expect_retained,
    publish,
    subscribe,
)


def is_error(result: Any, error_type: type[jmsish.JMSError] = jmsish.JMSError) -> bool:
    return isinstance(result, error_type)


# Lifetime


async def test_plain_subscription_ends_with_its_consumer(api: Api) -> None:
    env = await create_client(api)
    await env.publish("before")
    first = await env.subscribe()
    second = await env.subscribe()
    await env.publish("m1 m2")
    await expect(first, "m1 m2 none")
    await expect(second, "m1 m2 none")
    await first.close()
    await env.publish("between")
    await expect(await env.subscribe(), "none")
    await expect(second, "between none")


async def test_plain_subscription_ends_with_its_parents(api: Api) -> None:
    reader = await create_client(api, "alice")
    await reader.subscribe()
    publisher = await create_client(api)
    await reader.session.close()
    await publisher.publish("m1")
    reader.session = await reader.connection.create_session()
    await expect(await reader.subscribe(), "none")
    await reader.close()
    await publisher.publish("m2")
    reopened = await create_client(api, "alice")
    await expect(await reopened.subscribe(), "none")


async def test_shared_subscription_ends_with_last_consumer(api: Api) -> None:
    first_client, second_client = await create_client(api), await create_client(api)
    first = await first_client.subscribe("shared")
    second = await second_client.subscribe("shared")
    await first.close()
    await first_client.publish("m1")
    await expect(second, "m1 none")
    await second.close()
    await first_client.publish("m2")
    third = await second_client.subscribe("shared")
    await first_client.publish("m3")
    await expect(third, "m3 none")


async def test_sharing_is_scoped_by_name_and_client_id(api: Api) -> None:
    first_client, second_client = await create_client(api), await create_client(api)
    alice, bob = await create_client(api, "alice"), await create_client(api, "bob")
    global_consumers = [await first_client.subscribe("shared"), await second_client.subscribe("shared")]
    others = [await each.subscribe("shared") for each in (alice, bob)]
    others.append(await first_client.subscribe("shared", name="other"))
    others.append(await first_client.subscribe())
    await first_client.publish(numbered(1, 6))
    for consumer in others:
        await expect(consumer, f"{numbered(1, 6)} none")
    together = [word for consumer in global_consumers for word in await receive_all(consumer)]
    assert sorted(together) == numbered(1, 6).split()


async def test_unshared_durable_requires_explicit_client_id(api: Api) -> None:
    env = await create_client(api)
    assert is_error(await result_or_error(env.subscribe("durable")), jmsish.IllegalStateError)
    await expect(await env.subscribe("shared durable"), "none")


async def test_shared_durable_is_scoped_by_client_id(api: Api) -> None:
    anonymous, alice = await create_client(api), await create_client(api, "alice")
    for env in (anonymous, alice):
        await (await env.subscribe("shared durable")).close()
    await anonymous.publish("m1 m2")
    await alice.close()
    await expect(await (await create_client(api)).subscribe("shared durable"), "m1 m2 none")
    await expect_retained(api, "bob", "shared durable", "")
    await expect_retained(api, "alice", "shared durable", "m1 m2")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_durable_retains_messages_until_unsubscribed(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    await (await env.subscribe(subscription_type)).close()
    publisher = await create_client(api)
    await publisher.publish("m1")
    consumer = await env.subscribe(subscription_type)
    await expect(consumer, "m1")
    await publisher.publish("m2")
    await env.session.close()
    await publisher.publish("m3")
    await env.close()
    await publisher.publish("m4")
    await expect_retained(api, "alice", subscription_type, "m2 m3 m4")
    last = await create_client(api, "alice")
    await last.session.unsubscribe("s")
    await publisher.publish("m5")
    await expect(await last.subscribe(subscription_type), "none")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_durable_survives_connection_loss(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "client", cuttable=True)
    consumer = await env.subscribe(subscription_type, prefetch=1)
    publisher = await create_client(api)
    await publisher.publish("m1 m2")
    await expect(consumer, "m1")
    await api.barrier()
    api.cut(env.connection)
    await publisher.publish("m3")
    while is_error(reader := await result_or_error(create_client(api, "alice")), jmsish.InvalidClientIDError):
        await api.round_trips(1)  # The broker has not noticed the loss yet.
    assert isinstance(reader, Client)
    reopened = await reader.subscribe(subscription_type)
    received = await expect(reopened, "m1[R2]")
    assert [describe(message) for message in received] == ["m1[R2]"]
    words = await receive_all(reopened)
    assert [word.split("[")[0] for word in words] == ["m2", "m3"]


# Sharing


async def test_unshared_durable_allows_one_consumer(api: Api) -> None:
    env = await create_client(api, "alice")
    first = await env.subscribe("durable")
    other = await env.another()
    for session in (env, other):
        assert is_error(await result_or_error(session.subscribe("durable")))
    await env.publish("m1")
    await expect(first, "m1")
    await first.close()
    await expect(await other.subscribe("durable"), "none")


@pytest.mark.parametrize("subscription_type", ["shared", "shared durable"])
@pytest.mark.parametrize("client_id", ["alice", None])
async def test_shared_delivers_each_message_once(api: Api, subscription_type: str, client_id: str | None) -> None:
    env = await create_client(api, client_id)
    sessions = [env.session, env.session, (await env.another()).session]
    if client_id is None:
        sessions.append((await create_client(api)).session)
    consumers = [await subscribe(session, subscription_type, prefetch=2) for session in sessions]
    await env.publish(numbered(1, 20))
    received: list[str] = []
    idle = 0
    while len(received) < 20 and idle < 100:
        before = len(received)
        for consumer in consumers:
            message = await consumer.receive_no_wait()
            if message is not None:
                received.append(describe(message))
        idle = idle + 1 if len(received) == before else 0
    assert sorted(received) == sorted(numbered(1, 20).split())
    for consumer in consumers:
        await expect(consumer, "none")


async def test_shared_redelivers_to_another_consumer(api: Api) -> None:
    env = await create_client(api, None, "transacted")
    other = await create_client(api)
    first = await env.subscribe("shared", prefetch=1)
    await env.publish("m1")
    await expect(first, "m1")
    second = await other.subscribe("shared")
    await first.close()
    await env.session.rollback()
    await expect(second, "m1[R2] none")


# Reusing a name


CHANGES: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "topic": ({"topic": "news"}, {"topic": "sports"}),
    "selector": ({"selector": "colour = 'red'"}, {"selector": "colour = 'blue'"}),
    "selector dropped": ({"selector": "colour = 'red'"}, {}),
    "no_local": ({}, {"no_local": True}),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_changed_settings_recreate_durable(api: Api, change: str) -> None:
    await assert_recreated(api, "durable", *CHANGES[change])


@pytest.mark.parametrize("change", ["topic", "selector", "selector dropped"])
@pytest.mark.parametrize("client_id", ["alice", None])
async def test_changed_settings_recreate_shared_durable(api: Api, change: str, client_id: str | None) -> None:
    await assert_recreated(api, "shared durable", *CHANGES[change], client_id=client_id)


async def assert_recreated(
    api: Api, subscription_type: str, before: dict[str, Any], after: dict[str, Any], client_id: str | None = "alice"
) -> None:
    env, publisher = await create_client(api, client_id), await create_client(api)
    await (await env.subscribe(subscription_type, **before)).close()
    for topic in ("news", "sports"):
        await publisher.publish("old", topic, properties={"colour": "red"})
    reopened = await env.subscribe(subscription_type, **after)
    for colour in ("red", "blue"):
        await publisher.publish(f"new-{colour}", after.get("topic", "news"), properties={"colour": colour})
    await expect(reopened, "new-blue none" if "selector" in after else "new-red new-blue none")
    await reopened.close()
    await publisher.publish("kept", after.get("topic", "news"), properties={"colour": "blue"})
    await expect(await env.subscribe(subscription_type, **after), "kept none")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_same_settings_keep_the_subscription(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    options: dict[str, Any] = {"selector": "colour = 'red'"}
    if subscription_type == "durable":
        options["no_local"] = True
    await (await env.subscribe(subscription_type, **options)).close()
    await (await create_client(api)).publish("m1", properties={"colour": "red"})
    await expect(await env.subscribe(subscription_type, prefetch=0, **options), "m1 none")


@pytest.mark.parametrize("subscription_type", ["shared", "shared durable"])
@pytest.mark.parametrize("change", [{"topic": "sports"}, {"selector": "colour = 'blue'"}, {"selector": None}])
async def test_active_shared_rejects_different_settings(
    api: Api, subscription_type: str, change: dict[str, Any]
) -> None:
    env, other = await create_client(api), await create_client(api)
    first = await env.subscribe(subscription_type, selector="colour = 'red'")
    await env.publish("m1", properties={"colour": "red"})
    for caller in (env, other):
        assert is_error(
            await result_or_error(caller.subscribe(subscription_type, **{"selector": "colour = 'red'", **change}))
        )
    await expect(first, "m1 none")
    await other.subscribe(subscription_type, selector="colour = 'red'")


@pytest.mark.parametrize(("first", "second"), [("durable", "shared durable"), ("shared durable", "durable")])
@pytest.mark.parametrize("active", [True, False])
async def test_shared_and_unshared_durable_names_conflict(api: Api, first: str, second: str, active: bool) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(first)
    if not active:
        await consumer.close()
    assert is_error(await result_or_error(env.subscribe(second)))
    await env.publish("m1")
    if active:
        await expect(consumer, "m1")
    else:
        await expect(await env.subscribe(first), "m1 none")


@pytest.mark.parametrize("durable_type", DURABLE_TYPES)
async def test_durable_and_non_durable_names_do_not_conflict(api: Api, durable_type: str) -> None:
    env = await create_client(api, "alice")
    volatile, durable = await env.subscribe("shared"), await env.subscribe(durable_type)
    await env.publish("m1")
    await expect(volatile, "m1 none")
    await expect(durable, "m1 none")
    await durable.close()
    await env.session.unsubscribe("s")
    await env.publish("m2")
    await expect(volatile, "m2 none")
    await volatile.close()
    await expect(await env.subscribe(durable_type), "none")


# The no_local option


async def test_no_local_filters_by_connection(api: Api) -> None:
    env, other = await create_client(api), await create_client(api)
    filtered = await env.subscribe(no_local=True)
    unfiltered = await env.subscribe()
    await env.publish("mine")
    await other.publish("theirs")
    await expect(filtered, "theirs none")
    await expect(unfiltered, "mine theirs none")
    assert filtered.no_local and not unfiltered.no_local


async def test_durable_no_local_filters_by_client_id(api: Api) -> None:
    env, other = await create_client(api, "alice"), await create_client(api, "bob")
    await (await env.subscribe("durable", no_local=True)).close()
    await env.publish("mine")
    await env.close()
    env = await create_client(api, "alice")
    await env.publish("also-mine")
    await other.publish("theirs")
    await expect(await env.subscribe("durable", no_local=True), "theirs none")


# Unsubscribing and validation


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_unsubscribe_fails_with_active_consumer(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(subscription_type)
    assert is_error(await result_or_error(env.session.unsubscribe("s")))
    await env.publish("m1")
    await expect(consumer, "m1")
    await consumer.close()
    await env.session.unsubscribe("s")


async def test_unsubscribe_fails_with_remote_consumer(api: Api) -> None:
    env, other = await create_client(api), await create_client(api)
    consumer = await env.subscribe("shared durable")
    assert is_error(await result_or_error(other.session.unsubscribe("s")))
    await env.publish("m1")
    await expect(consumer, "m1 none")
    await consumer.close()
    await other.session.unsubscribe("s")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
@pytest.mark.parametrize("mode", ["client", "transacted", "individual"])
async def test_unsubscribe_fails_with_unsettled_messages(api: Api, subscription_type: str, mode: str) -> None:
    env = await create_client(api, "alice", mode)
    consumer = await env.subscribe(subscription_type)
    await env.publish("m1 m2")
    (message,) = await expect(consumer, "m1")
    await consumer.close()
    assert is_error(await result_or_error(env.session.unsubscribe("s")))
    await (env.session.commit() if mode == "transacted" else message.acknowledge())
    await env.session.unsubscribe("s")
    await expect(await env.subscribe(subscription_type), "none")


async def test_unsubscribe_fails_for_unknown_name(api: Api) -> None:
    env, other = await create_client(api, "alice"), await create_client(api)
    await (await env.subscribe("durable")).close()
    await env.subscribe("shared", name="volatile")
    for caller, name in ((env, "unknown"), (other, "s"), (env, "volatile")):
        assert is_error(await result_or_error(caller.session.unsubscribe(name)), jmsish.InvalidDestinationError), name
    await env.session.unsubscribe("s")
    assert is_error(await result_or_error(env.session.unsubscribe("s")), jmsish.InvalidDestinationError)


@pytest.mark.parametrize("subscription_type", NAMED_TYPES)
@pytest.mark.parametrize("name", ["a", "x" * 128, "Az09_.-", "-.", "..", "käse und brot", "a/b:c#d*%25?"])
async def test_valid_names(api: Api, subscription_type: str, name: str) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(subscription_type, name=name)
    await env.publish("m1")
    await expect(consumer, "m1 none")
    await consumer.close()
    if subscription_type in DURABLE_TYPES:
        await env.publish("m2")
        await expect(reopened := await env.subscribe(subscription_type, name=name), "m2 none")
        await reopened.close()
        await env.session.unsubscribe(name)


@pytest.mark.parametrize("subscription_type", NAMED_TYPES)
async def test_invalid_names(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    for name, error_type in (("", ValueError), ("a|b", ValueError), (None, TypeError), (1, TypeError)):
        with pytest.raises(error_type):
            await env.subscribe(subscription_type, name=name)  # type: ignore[arg-type]


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_selector_is_applied_on_publish(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "client")
    consumer = await env.subscribe(subscription_type, selector="colour = 'red'", prefetch=0)
    for colour in ("blue", "red", "green"):
        await env.publish(f"m-{colour}", properties={"colour": colour})
    names = {binding.queue for binding in api.broker.exchange("amq.topic").bindings()}
    assert [api.broker.queue(name).depth for name in names] == [1]
    await expect(consumer, "m-red none")


async def test_temporary_topic_rejects_durable_subscription(api: Api) -> None:
    env = await create_client(api, "alice")
    topic = await env.session.create_temporary_topic()
    for subscription_type in DURABLE_TYPES:
        assert is_error(await result_or_error(env.subscribe(subscription_type, topic)), jmsish.InvalidDestinationError)
    consumer = await env.subscribe("shared", topic)
    await env.publish("m1", topic)
    await expect(consumer, "m1 none")


async def test_subscription_requires_a_topic(api: Api) -> None:
    env = await create_client(api, "alice")
    for subscription_type in NAMED_TYPES:
        queue: Any = env.session.create_queue("q")
        assert is_error(
            await result_or_error(subscribe(env.session, subscription_type, queue)), jmsish.InvalidDestinationError
        )
        assert is_error(
            await result_or_error(subscribe(env.session, subscription_type, object())), jmsish.InvalidDestinationError
        )
    with pytest.raises(jmsish.InvalidDestinationError):
        await env.session.create_durable_consumer("queue://news", "s")


async def test_publish_without_subscribers_succeeds(api: Api) -> None:
    env = await create_client(api)
    await publish(env.connection, "no.subscribers", "m1 m2")
    await expect(await env.subscribe(topic="no.subscribers"), "none")
