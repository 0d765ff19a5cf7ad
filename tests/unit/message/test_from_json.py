"""`TextMessage.from_json`."""

from decimal import Decimal

import pytest

from jmsish import MessageFormatError, TextMessage


def test_message_has_the_json_its_content_type_and_the_properties():
    message = TextMessage.from_json({"total": Decimal("1.10")}, properties={"_type": "Invoice"})
    assert (message.text, message.content_type) == ('{"total":"1.10"}', "application/json")
    assert dict(message.properties) == {"_type": "Invoice"}


@pytest.mark.parametrize("value", [None, "{}", [1]])
def test_any_value_is_encoded(value):
    assert TextMessage.from_json(value).json() == value


@pytest.mark.parametrize(
    ("value", "properties", "error"),
    [
        (object(), None, MessageFormatError),
        (1, {"name": object()}, MessageFormatError),
        (1, {"not a name": 1}, ValueError),
        (1, [("name", 1)], TypeError),
    ],
)
def test_invalid_argument_is_refused(value, properties, error):
    with pytest.raises(error):
        TextMessage.from_json(value, properties=properties)
