"""The table of `AwaitedMessages`, row by row, and how it recognises a message."""

import pytest

from jmsish.client.redelivery import with_delivery_count
from jmsish.client.vendors.artemis.awaited import EXCERPT_BYTES, AwaitedMessages, excerpt
from jmsish.codec import encode, encode_described
from tests.support.protocol.racing_peer import Entry


def parse(text):
    """Encode numbered messages. `*` marks one that has failed, and `!` a high priority."""
    return [Entry(int(word.strip("*!")), 9 if "!" in word else 4, word.count("*")).encode() for word in text.split()]


def without_id(body):
    return encode_described(0x77, encode(body))


@pytest.mark.parametrize(
    ("unread", "max_stranded", "buffer", "index"),
    [
        ("4", 0, "3* 4 5", 0),
        ("4", 0, "5!", 0),
        ("4", 0, "2", 0),
        ("4", 9, "2", None),
        ("4", 0, "5 6", None),
        ("5", 0, "4 5", 0),
        ("5", 0, "6 5", 1),
        ("4", 9, "5 6! 3*", 1),
        ("4!", 9, "5! 4! 3*", 1),
        ("4!", 9, "5! 3*", 0),
        ("4", 9, "5 6 3* 4", 2),
        ("4", 9, "5 4", 1),
        ("4", 9, "5 1* 3*", 1),
    ],
)
def test_choice_after_message_3_has_failed(unread, max_stranded, buffer, index):
    awaited = AwaitedMessages()
    awaited.add(parse("3"), parse(unread), max_stranded)
    assert awaited.choose(parse(buffer)) == index


@pytest.mark.parametrize(("buffer", "index"), [("2*", None), ("2* 1**", 1), ("2* 3", 0)])
def test_message_that_a_second_return_has_missed_keeps_its_place(buffer, index):
    awaited = AwaitedMessages()
    awaited.add(parse("1 2"), [])
    awaited.remove(*parse("1*"))
    awaited.add(parse("1*"), parse("3"), max_stranded=1)
    assert awaited.choose(parse(buffer)) == index


def test_twin_of_a_failed_message_overtakes_nothing():
    awaited = AwaitedMessages()
    awaited.add([without_id("on")], [])
    assert awaited.choose([without_id("off"), without_id("on")]) == 0


def test_equal_messages_are_each_awaited():
    awaited = AwaitedMessages()
    awaited.add([], [without_id("on")] * 2)
    assert [awaited.remove(without_id("on")) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize(("failed", "unread", "expected"), [(0, 1, 2), (0, 3, 3), (1, 0, 3), (1, 1, 3), (2, 3, 5)])
def test_second_return_of_equal_messages_counts_each_once(failed, unread, expected):
    awaited = AwaitedMessages()
    message = with_delivery_count(without_id("on"), 1)
    awaited.add([], [message] * 2)
    awaited.add([message] * failed, [message] * unread)
    assert sum(awaited.remove(message) for _ in range(10)) == expected


@pytest.mark.parametrize("size", [0, 1020, EXCERPT_BYTES - 10, EXCERPT_BYTES, 200_000])
def test_excerpt_is_recognised_with_another_header(size):
    awaited = AwaitedMessages()
    awaited.add([excerpt(without_id("x" * size + "1"))], [])
    assert not awaited.remove(without_id("x" * size + "2"))
    assert awaited.remove(with_delivery_count(without_id("x" * size + "1"), 1))


def test_large_message_needs_no_delivery_count():
    awaited = AwaitedMessages()
    awaited.add([without_id(bytes(200_000))], [])
    assert awaited.choose([without_id("new"), without_id(bytes(200_000))]) == 1


def test_streamed_message_is_recognised_without_its_body():
    awaited = AwaitedMessages(ignores_bodies=True)
    (message,) = parse("1")
    awaited.add([], [message])
    assert awaited.remove(message.removesuffix(without_id("1")))


@pytest.mark.parametrize("garbage", [b"", b"\x00Sp\xc0\xff", b"\xff" * 9, b"\x00Ss\xc0\x20\x0b"])
def test_unreadable_message_is_recognised(garbage):
    awaited = AwaitedMessages()
    awaited.add([], [garbage])
    assert awaited.choose([*parse("1"), garbage]) == 1


def test_twin_of_a_dead_lettered_message_leaves_no_record():
    awaited = AwaitedMessages()
    awaited.add([without_id("on")], [without_id("off"), without_id("on")])
    awaited.remove(without_id("off"))
    awaited.remove(without_id("on"))
    assert not awaited


def test_messages_that_competitors_have_taken_are_forgotten():
    awaited = AwaitedMessages()
    for first in range(0, 5000, 1000):
        awaited.add([], [without_id(first + offset) for offset in range(1000)])
    assert not awaited.remove(without_id(0))
    assert awaited.remove(without_id(4000))
