"""Parsing and validation of router configuration."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker import BrokerConfig, ConfigurationError
from jmsish.broker.config.router import ConnectorConfig, LinkRouteConfig, RouterConfig
from jmsish.testing import RouterNetwork

INTERIOR: dict[str, Any] = {"router": {"id": "INT.A", "mode": "interior"}}
EDGE: dict[str, Any] = {"router": {"id": "EA1", "mode": "edge"}}


def test_full_configuration() -> None:
    config = BrokerConfig.from_mapping(
        {
            **INTERIOR,
            "listeners": [{"port": 0}, {"port": 0, "role": "edge"}, {"port": 0, "role": "inter-router"}],
            "connectors": [
                {"url": "amqp://int.b:5673", "role": "inter-router", "name": "to INT.B"},
                {"url": "amqps://me:secret@broker.example", "name": "store"},
                {"url": "vm://here"},
            ],
            "link_routes": [{"prefix": "orders", "connector": "store"}],
            "addresses": {"multicast": ["news.", "prices."]},
        }
    )
    assert config.router == RouterConfig("INT.A", "interior") and config.router.is_router
    assert [each.role for each in config.listeners] == ["normal", "edge", "inter-router"]
    assert config.connectors[0] == ConnectorConfig("amqp://int.b:5673", "inter-router", "to INT.B")
    assert [each.role for each in config.connectors[1:]] == ["normal", "normal"]
    assert [each.name for each in config.connectors[1:]] == ["store", "connector-3"]
    assert config.link_routes == (LinkRouteConfig("orders", "store"),)
    assert config.multicast == ("news.", "prices.")


@pytest.mark.parametrize("config", [{}, {"router": {}}, {"router": {"mode": "standalone"}}, {"router": {"id": "shop"}}])
def test_default_mode_is_standalone(config: dict[str, Any]) -> None:
    assert not BrokerConfig.from_mapping(config).router.is_router


def connector(**settings: Any) -> dict[str, Any]:
    return {"connectors": [{"url": "amqp://x", **settings}]}


def route(**settings: Any) -> dict[str, Any]:
    return {"link_routes": [{"prefix": "orders", "connector": "store", **settings}]}


STORE = {"connectors": [{"url": "amqp://x", "name": "store"}]}

INVALID: list[tuple[dict[str, Any], str]] = [
    ({"routers": {}}, "unknown key 'routers' in the configuration: did you mean 'router'?"),
    ({"connector": []}, "did you mean 'connectors'?"),
    ({"link_route": []}, "did you mean 'link_routes'?"),
    ({"adresses": {}}, "did you mean 'addresses'?"),
    ({"router": 5}, "[router]"),
    ({"router": {"mod": "edge"}}, "unknown key 'mod' in [router]: did you mean 'mode'?"),
    ({"router": {"id": "A", "mode": "Edge"}}, "[router] mode must be one of standalone, interior, edge, not 'Edge'"),
    ({"router": {"id": 5, "mode": "edge"}}, "[router] id must be a string, not 5"),
    ({"router": {"mode": "edge"}}, "[router] id is missing: mode 'edge'"),
    ({"router": {"id": "x" * 128, "mode": "edge"}}, "[router] id must be a name of at most 127 bytes"),
    ({"router": {"id": "a\nb", "mode": "edge"}}, "[router] id must be a name without control characters"),
    ({**INTERIOR, "listeners": [{"role": "edges"}]}, "role must be one of normal, inter-router, edge, not 'edges'"),
    ({**EDGE, "listeners": [{"role": "inter-router"}]}, "role 'inter-router' requires an interior router"),
    ({"listeners": [{"role": "edge"}]}, "role 'edge' requires an interior router"),
    (connector(), "a connector requires a router: give [router] an id and a mode, interior or edge"),
    ({**EDGE, **connector(rolle="edge")}, "unknown key 'rolle' in [[connectors]] 1: did you mean 'role'?"),
    ({**EDGE, **connector(role="uplink")}, "role must be one of normal, inter-router, edge, not 'uplink'"),
    ({**EDGE, **connector(role="inter-router")}, "role 'inter-router' requires an interior router"),
    ({**INTERIOR, **connector(role="edge")}, "role 'edge' requires an edge router"),
    ({**EDGE, **connector(name="")}, "name must be a non-empty string without control characters, not ''"),
    ({**EDGE, **connector(name="x" * 256)}, "[[connectors]] 1 name must be at most 255 bytes, not 256"),
    ({**EDGE, **STORE, **route(prefix="x" * 1025)}, "[[link_routes]] 1 prefix must be at most 1024 bytes"),
    ({"router": {"id": "a/b", "mode": "edge"}}, "[router] id must be a name without control characters or slashes"),
    ({**EDGE, **connector(name="a\nb")}, "name must be a non-empty string without control characters, not 'a\\nb'"),
    ({**EDGE, "connectors": [{"role": "edge"}]}, "url is missing"),
    ({**EDGE, **connector(url="http://x")}, "url must be a URL like amqp://host:port, amqps://host:port or vm://name"),
    ({**EDGE, **connector(url="amqps://x:1?jms.tls_ca=y")}, "path or options: 'amqps://x:1'"),
    ({**EDGE, **connector(url="amqps://x/y#z")}, "path or options: 'amqps://x/y'"),
    ({**EDGE, **connector(url="amqp://bob:12?word@x")}, "path or options: 'amqp://x'"),
    ({**EDGE, **connector(url="amqp://x:port")}, "url must have a port from 0 to 65535"),
    ({**EDGE, "connectors": [STORE["connectors"][0]] * 2}, "name 'store' is already used"),
    ({**EDGE, "connectors": {"url": "amqp://x"}}, "connectors"),
    ({**EDGE, **STORE, **route(prefx="x")}, "unknown key 'prefx' in [[link_routes]] 1: did you mean 'prefix'?"),
    ({**EDGE, **STORE, **route(prefix="")}, "prefix is missing"),
    ({**EDGE, **STORE, **route(connector="")}, "connector is missing"),
    ({**EDGE, **STORE, "link_routes": [*route()["link_routes"]] * 2}, "prefix 'orders' is already used"),
    ({**EDGE, **connector(role="edge", name="store"), **route()}, "connector 'store' leads to a router"),
    ({"addresses": {"multicasts": []}}, "unknown key 'multicasts' in [addresses]: did you mean 'multicast'?"),
    ({"addresses": {"multicast": "news"}}, "[addresses] multicast must be a list of strings, not 'news'"),
    ({"addresses": {"multicast": [""]}}, "[addresses] multicast has an empty prefix, which would match every address"),
]


@pytest.mark.parametrize(("config", "expected"), INVALID, ids=[expected[:50] for _, expected in INVALID])
def test_error_names_location(config: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigurationError) as raised:
        BrokerConfig.from_mapping(config)
    assert expected in str(raised.value)
    assert len(raised.value.errors) == 1, raised.value.errors


def test_all_errors_are_reported_together() -> None:
    with pytest.raises(ConfigurationError) as raised:
        BrokerConfig.from_mapping({**EDGE, **connector(role="uplink", name=""), **route(prefix=""), "adresses": {}})
    assert len(raised.value.errors) == 4, raised.value.errors


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"multicast": "news."}, "multicast must be a list of prefixes, not 'news.'"),
        ({"routes": {"work.": "amqp://x"}}, r"routes\['work.'\] must be \(router, url of the broker\), not 'amqp://x'"),
    ],
)
def test_network_rejects_invalid_arguments(options: dict[str, Any], expected: str) -> None:
    with pytest.raises(TypeError, match=expected):
        RouterNetwork("EA1-INT.A", **options)
