"""Information about a connection (JMS 3.1, 6.1.6)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish._version import VERSION
from jmsish.client.connection import ClientConnection
from jmsish.profiles import Profile, missing_features


class ConnectionMetaData:
    """The versions of JMS and this library, and the identity and features of the broker."""

    jms_version = "3.1"
    jms_major_version = 3
    jms_minor_version = 1
    jms_provider_name = "jmsish"
    provider_version = VERSION
    provider_major_version, provider_minor_version = (int(number) for number in VERSION.split(".")[:2])
    jmsx_property_names: tuple[str, ...] = ("JMSXDeliveryCount", "JMSXGroupID", "JMSXGroupSeq", "JMSXUserID")

    def __init__(self, core: ClientConnection) -> None:
        remote = core.remote
        self.remote_container_id: str | None = remote.container_id if remote else None
        """The broker's AMQP container ID."""
        self.remote_properties: Mapping[str, Any] = dict(remote.properties or {}) if remote else {}
        """The properties of the broker's ``open`` frame."""
        self.remote_capabilities: tuple[str, ...] = tuple(remote.offered_capabilities) if remote else ()
        """The capabilities that the broker offered."""
        self.profile: Profile = core.profile
        """The broker type, either detected or set by the ``profile`` option."""
        properties = self.remote_properties
        self.broker_product: str = str(properties.get("product") or core.profile.title)
        """The broker's product name."""
        self.broker_version: str | None = str(properties["version"]) if properties.get("version") else None
        """The broker's version, or None if it announced none."""
        self.missing: Mapping[str, str] = missing_features(core.profile, self.remote_capabilities)
        """The features that the broker lacks, each with an explanation."""

    def __repr__(self) -> str:
        return (
            f"<ConnectionMetaData profile={self.profile.name!r} broker_product={self.broker_product!r} "
            f"broker_version={self.broker_version!r} missing={list(self.missing)}>"
        )
