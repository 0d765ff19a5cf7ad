"""The JMS mapping's rules and tables cover all of Jakarta Messaging 3.1, and name only members that exist."""

import fnmatch
import re

import pytest

import jmsish
from tests.support.docs.pages import read


def read_rows(text):
    """Return each table row as a list with the set of code spans of each cell."""
    rows = [line.split("|")[1:-1] for line in text.splitlines() if line.startswith("| ")]
    return [[set(re.findall(r"`([^`]+)`", cell)) for cell in row] for row in rows]


def to_snake_case(name):
    return re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()


_, REGULAR, IRREGULAR, NOT_PROVIDED = read("docs/reference/jms-mapping.md").split("\n## ")
IRREGULAR_MEMBERS = {
    (name, member) for names, members, _ in read_rows(IRREGULAR) for name in names for member in members
}
JAKARTA = {
    name: members
    for name, *members in map(str.split, read("tests/compatibility/docs/jakarta-jms-3.1.txt").splitlines()[1:])
}
MISSING_PATTERNS = {pattern for patterns, _ in read_rows(NOT_PROVIDED) for pattern in patterns}
MISSING_TYPES = {name for pattern in MISSING_PATTERNS for name in fnmatch.filter(JAKARTA, pattern)}


def follows_the_rules(name, member):
    owner = getattr(jmsish, name)
    if member.isupper():
        return hasattr(owner, member)
    if callable(getattr(owner, to_snake_case(member), None)):
        return True
    attribute = to_snake_case(member[3:])
    is_property = hasattr(owner, attribute) and not callable(getattr(owner, attribute))
    return is_property and (member.startswith("get") or (member.startswith("set") and name != "JMSProducer"))


@pytest.mark.parametrize("name", sorted(set(JAKARTA) - MISSING_TYPES))
def test_jakarta_type_is_covered(name):
    if not name.endswith("Listener"):  # a listener is a plain function
        assert hasattr(jmsish, re.sub(r"(Runtime)?Exception$", "Error", name))
    regular = [member for member in JAKARTA[name] if (name, member) not in IRREGULAR_MEMBERS]
    assert [member for member in regular if not follows_the_rules(name, member)] == []


@pytest.mark.parametrize("name", sorted({name for *_, names in read_rows(REGULAR + IRREGULAR) for name in names}))
def test_python_name_exists(name):
    class_name, _, member = name.partition(".")
    owner = jmsish.JMSError("example") if class_name == "JMSError" else getattr(jmsish, class_name)
    assert not member or hasattr(owner, member)


def test_every_irregular_name_has_an_equivalent_or_a_reason():
    cells = re.findall(r"^\| `.*\|([^|]*)\|$", IRREGULAR, re.MULTILINE)
    assert cells
    assert all("`" in cell or "application servers" in cell for cell in cells)
