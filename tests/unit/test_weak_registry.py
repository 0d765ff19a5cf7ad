"""Threads can change a weak registry while another iterates over it."""

from jmsish._util.weak_registry import WeakRegistry


class Member:
    pass


def test_member_can_be_added_during_an_iteration():
    registry = WeakRegistry()
    members = [Member(), Member()]
    for member in members:
        registry.add(member)
    for _ in registry:
        members.append(Member())
        registry.add(members[-1])
    assert set(registry) == set(members)


def test_registry_keeps_nothing_of_a_collected_member():
    registry = WeakRegistry()
    registry.add(Member())
    assert not registry._references
