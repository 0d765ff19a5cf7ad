from tests.support.drivers.fixtures import failing_resolver, net, proxy, tcp, tls, toy, url  # noqa: F401
