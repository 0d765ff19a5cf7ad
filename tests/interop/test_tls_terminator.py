"""amqps:// through Go's TLS server, which refuses a client that offers none of its ALPN protocols."""

import asyncio
import ssl
import subprocess

import pytest
import trustme

import jmsish
from jmsish import aio
from jmsish.cli.main import main
from tests.interop import fetch
from tests.interop.support import PEERS, drain_queue, fill

pytestmark = pytest.mark.xdist_group("tls-terminator")


@pytest.fixture(scope="module")
def terminator(tmp_path_factory):
    """The terminator's URL and CA file."""
    folder, authority = tmp_path_factory.mktemp("terminator"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
    subprocess.run([fetch.go_compiler(), "build", "-o", "run", PEERS / "tls_terminator.go"], cwd=folder, check=True)
    with jmsish.EmbeddedBroker() as broker:
        command = [folder / "run", folder / "server.pem", f"127.0.0.1:{broker.listen().port}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                yield f"amqps://127.0.0.1:{int(process.stdout.readline())}", str(folder / "ca.pem")
            finally:
                process.kill()


@pytest.mark.parametrize("form", ["{}", "failover:({})?failover.maxReconnectAttempts=1"])
def test_client_connects_without_alpn(terminator, form):
    url, ca = form.format(terminator[0]), terminator[1]
    fill(url, jmsish.Queue("orders"), ["threaded"], tls_ca=ca)

    async def send():
        async with aio.create_context(url, tls_ca=ca) as context:
            await (await context.create_producer()).send(jmsish.Queue("orders"), "asyncio")

    asyncio.run(send())
    assert drain_queue(url, jmsish.Queue("orders"), 2, tls_ca=ca) == ["threaded", "asyncio"]


def test_second_attempt_still_verifies_the_certificate(terminator):
    with pytest.raises(jmsish.ConnectionLostError, match="certificate was not accepted"):
        jmsish.connect(terminator[0])


def test_own_context_is_used_as_it_is(terminator):
    context = ssl.create_default_context(cafile=terminator[1])
    context.set_alpn_protocols(["amqp"])
    with pytest.raises(jmsish.ConnectionLostError, match="no application protocol"):
        jmsish.connect(terminator[0], ssl_context=context)


def test_doctor_reports_the_refusal(terminator, capsys):
    assert main(["doctor", terminator[0], "--ca", terminator[1], "--no-trials"]) == 0
    assert "without ALPN" in capsys.readouterr().out
