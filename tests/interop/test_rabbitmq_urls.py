"""URLs in the forms that RabbitMQ's providers hand out: with a virtual host as the path, and a certificate's user."""

import ssl

import pytest

import jmsish
from tests.interop.brokers.base import free_port
from tests.interop.brokers.rabbitmq import CertificateRabbitMQ
from tests.interop.support import TIMEOUT
from tests.support.app import blocking_api

pytestmark = [pytest.mark.extended, pytest.mark.xdist_group("rabbitmq-certificates")]
VHOSTS = {"/": "%2F", "shop": "shop", "/eu": "%2Feu"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with CertificateRabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as server:
        server.manage("PUT", "users/robot", {"password_hash": "", "tags": ""})
        for vhost, quoted in VHOSTS.items():
            server.manage("PUT", f"vhosts/{quoted}", {})
            for user in ("robot", "guest"):
                server.manage("PUT", f"permissions/{quoted}/{user}", {"configure": ".*", "write": ".*", "read": ".*"})
            server.declare_queue(f"in-{vhost}", vhost=vhost, queue_type="classic")
        yield server


@pytest.fixture(params=["sync", "aio"])
def app(request):
    with blocking_api(request.param) as api:
        yield api


def find_vhosts(app, url, **options):
    """Return the virtual hosts whose queue a connection can see."""
    with app.JMSTemplate(url, timeout=TIMEOUT, **options) as template:
        return [vhost for vhost in VHOSTS if template.queue_info(f"in-{vhost}") is not None]


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
@pytest.mark.parametrize(
    ("path", "vhost"),
    [("", "/"), ("/", "/"), ("//", "/"), ("/%2F", "/"), ("/shop", "shop"), ("//eu", "/eu"), ("/%2Feu", "/eu")],
)
def test_path_selects_the_virtual_host(server, app, form, path, vhost):
    url = form.format(f"amqps://guest:guest@localhost:{server.tls_port}{path}")
    assert find_vhosts(app, url, tls_ca=str(server.ca)) == [vhost]


@pytest.mark.parametrize(
    ("first", "second", "vhost"), [("/other", "/shop", "shop"), ("", "/shop", "shop"), ("/shop", "", "/")]
)
def test_second_broker_of_a_list_has_its_own_path(server, app, first, second, vhost):
    url = f"failover:(amqp://127.0.0.1:{free_port()}{first},amqp://guest:guest@127.0.0.1:{server.port}{second})"
    assert find_vhosts(app, url) == [vhost]


def test_unknown_virtual_host_is_refused(server, app):
    with pytest.raises(jmsish.JMSError, match="virtual host 'unknown'"):
        find_vhosts(app, f"amqp://guest:guest@127.0.0.1:{server.port}/unknown")


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
@pytest.mark.parametrize("user", ["", "robot@", "robot:@"])
def test_certificate_logs_in_a_user_without_a_password(server, app, form, user):
    url = form.format(f"amqps://{user}localhost:{server.tls_port}/shop")
    certificate = str(server.issue_certificate("robot"))
    assert find_vhosts(app, url, tls_ca=str(server.ca), tls_certificate=certificate) == ["shop"]


def test_password_takes_precedence_over_a_certificate(server, app):
    url = f"amqps://guest:guest@localhost:{server.tls_port}/shop"
    certificate = str(server.issue_certificate("nobody"))
    assert find_vhosts(app, url, tls_ca=str(server.ca), tls_certificate=certificate) == ["shop"]


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
def test_empty_password_is_tried_without_a_valid_certificate(server, form):
    # RabbitMQ's own user database refuses every empty password, so only its log shows the second login.
    name = f"user{len(form)}"
    context = ssl.create_default_context(cafile=server.ca)
    with pytest.raises(jmsish.JMSSecurityError):
        jmsish.connect(form.format(f"amqps://{name}:@localhost:{server.tls_port}"), ssl_context=context)
    server.wait_for_log(f"user '{name}' attempted to log in with a blank password")
