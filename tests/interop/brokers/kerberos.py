"""An MIT Kerberos KDC, and an Artemis that accepts only its tickets."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.interop import fetch
from tests.interop.brokers.artemis import Artemis
from tests.interop.brokers.base import START_TIMEOUT, Server

REALM = "JMSISH.TEST"

# Clients and the KDC share this file. Nothing is looked up in the DNS.
_KRB5_CONF = """
[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
qualify_shortname = ""
rdns = false

[realms]
{realm} = {{
    kdc = 127.0.0.1:{port}
    kdc_listen = 127.0.0.1:{port}
    kdc_tcp_listen = 127.0.0.1:{port}
    database_name = {folder}/principals
    key_stash_file = {folder}/stash
}}

[logging]
kdc = STDERR
"""

_LOGIN_CONFIG = """
activemq {{
    org.apache.activemq.artemis.spi.core.security.jaas.Krb5LoginModule required;
    org.apache.activemq.artemis.spi.core.security.jaas.PropertiesLoginModule optional
        org.apache.activemq.jaas.properties.user="artemis-users.properties"
        org.apache.activemq.jaas.properties.role="artemis-roles.properties";
}};
amqp-sasl-gssapi {{
    com.sun.security.auth.module.Krb5LoginModule required
        isInitiator=false storeKey=true useKeyTab=true principal="amqp/localhost" keyTab="{keytab}";
}};
"""


class KDC(Server):
    """A realm with the users `alice` and `bob`, and the services `amqp/localhost` and `other/localhost`."""

    title = "MIT Kerberos"
    ready_marker = "commencing operation"

    def configure(self) -> None:
        self.config.write_text(_KRB5_CONF.format(realm=REALM, port=self.port, folder=self.folder))
        self.run("kdb5_util", "create", "-s", "-P", "master")
        for principal in ("alice", "bob", "amqp/localhost", "other/localhost"):
            self.run("kadmin.local", "add_principal", "-randkey", principal)
            self.run("kadmin.local", "ktadd", "-k", str(self.keytab(principal)), principal)

    @property
    def config(self) -> Path:
        return self.folder / "krb5.conf"

    def keytab(self, principal: str) -> Path:
        return self.folder / f"{principal.partition('/')[0]}.keytab"

    def command(self) -> list[str]:
        return [fetch.kerberos("krb5kdc"), "-n"]

    def environment(self) -> dict[str, str]:
        return {"KRB5_CONFIG": str(self.config), "KRB5_KDC_PROFILE": str(self.config)}

    def run(self, program: str, *arguments: str) -> None:
        """Run a Kerberos tool in this realm."""
        environment = {**os.environ, **self.environment()}
        subprocess.run([fetch.kerberos(program), *arguments], env=environment, check=True, timeout=START_TIMEOUT)


class KerberosArtemis(Artemis):
    """Artemis as `amqp/localhost`. Only `alice` has permissions."""

    def __init__(self, folder: Path, kdc: KDC) -> None:
        super().__init__(folder, jvm_options=[*fetch.JVM_OPTIONS, f"-Djava.security.krb5.conf={kdc.config}"])
        self._keytab = kdc.keytab("amqp/localhost")

    @property
    def url(self) -> str:
        return f"amqp://localhost:{self.port}"

    def configure(self) -> None:
        super().configure()
        etc = self.folder / "instance/etc"
        (etc / "login.config").write_text(_LOGIN_CONFIG.format(keytab=self._keytab))
        (etc / "artemis-roles.properties").write_text(f"amq = alice@{REALM}\n")
        config = etc / "broker.xml"
        config.write_text(config.read_text().replace("</acceptor>", ";saslMechanisms=GSSAPI</acceptor>"))
