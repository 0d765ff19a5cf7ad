"""Behaviour specific to one broker product. No other part of the client compares a product name."""

from __future__ import annotations

from dataclasses import dataclass

from jmsish.profiles import Profile


@dataclass(frozen=True, kw_only=True)
class Vendor:
    """The workarounds for one product. Unlike `Profile`, this is internal."""

    needs_data_body: bool = False
    """The broker's own clients cannot read an amqp-value section, so text is sent as a data section."""


_STANDARD = Vendor()
_VENDORS = {
    "rabbitmq": Vendor(needs_data_body=True),
    "servicebus": Vendor(needs_data_body=True),
}


def vendor_of(profile: Profile) -> Vendor:
    """Return the workarounds for the product that `profile` describes."""
    return _VENDORS.get(profile.name, _STANDARD)
