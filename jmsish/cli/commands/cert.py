"""`jmsish cert`: create a development certificate authority and issue certificates from it.

`cryptography` is an optional dependency (the `cert` extra), so it is imported inside the functions.
"""

from __future__ import annotations

import argparse
import contextlib
import datetime
import ipaddress
import os
import re
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final

from jmsish._util.extras import install_hint
from jmsish._util.textio import read_text
from jmsish.cli.errors import CommandError
from jmsish.cli.parsing import OneLineParser, positive_int
from jmsish.drivers.files import replace_file

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey as Key


CA_DAYS: Final = 3650
ORGANIZATION: Final = "jmsish development"
COMMON_NAME_LENGTH: Final = 64
"""The longest common name that a certificate may have (ub-common-name in RFC 5280, A.1)."""

_LABEL: Final = r"[A-Za-z0-9_](?:[A-Za-z0-9_-]*[A-Za-z0-9_])?"
_HOST: Final = re.compile(rf"(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
"""A host name, optionally with a wildcard. A certificate for a name with a port or a space would match nothing."""

CLOCK_SKEW: Final = datetime.timedelta(hours=1)
"""Certificates are backdated by this much, for peers whose clocks are slow."""

EPILOG = """\
examples:
  jmsish cert certs                                     a CA, and a certificate for this machine (localhost)
  jmsish cert certs --host broker.example --host 10.0.0.7 --client alice

Creates ca.pem and ca.key unless they exist, a new server.pem and server.key, and client-NAME.pem and
client-NAME.key for each --client. Keys are readable only by their owner. To use them:

  jmsish broker --cert certs/server.pem --key certs/server.key --port 5671
  jmsish receive amqps://localhost orders --ca certs/ca.pem

For development and tests only: anyone with ca.key can impersonate any host or user to peers that trust ca.pem.
A running broker reloads server.pem automatically.
"""
DEFAULT_DAYS = 365


def configure(parser: OneLineParser) -> None:
    parser.set_command(
        run, "Create a development certificate authority and issue certificates (requires the `cert` extra).", EPILOG
    )
    parser.add_argument("directory", metavar="DIRECTORY", help="output directory, created if necessary")
    parser.add_argument(
        "--host",
        metavar="NAME",
        action="append",
        default=[],
        help="host name or address of the broker (repeatable; default: localhost, 127.0.0.1 and ::1)",
    )
    parser.add_argument(
        "--client",
        metavar="USER",
        action="append",
        default=[],
        help="also issue a client certificate for this user (repeatable)",
    )
    parser.add_argument(
        "--days",
        metavar="N",
        type=positive_int,
        default=DEFAULT_DAYS,
        help=f"days of validity (default: {DEFAULT_DAYS})",
    )


def run(arguments: argparse.Namespace) -> int:
    if find_spec("cryptography") is None:
        raise CommandError(f"this command requires the cryptography package: {install_hint('cert')}")
    for name in arguments.client:
        if not name.isprintable() or not name or os.path.basename(name) != name or name.startswith("."):
            raise CommandError(f"invalid --client {name!r}: the name must be usable in a file name")
    os.makedirs(arguments.directory, exist_ok=True)
    hosts = arguments.host or ["localhost", "127.0.0.1", "::1"]
    create_certificates(arguments.directory, hosts, arguments.client, arguments.days)
    return 0


def create_certificates(directory: str, hosts: Sequence[str], clients: Sequence[str], days: int) -> None:
    """Issue and write the server and client certificates. Create the CA first if the directory has none."""
    from cryptography.x509.oid import ExtendedKeyUsageOID

    folder = Path(directory)
    if (folder / "ca.pem").exists() or (folder / "ca.key").exists():
        authority, key = _read_authority(folder)
    else:
        authority, key = _new_authority()
        _write(folder, "ca", authority, key, "certificate authority")
    server, server_key = _issue(
        authority, key, hosts[0], days, _alternative_names(hosts), ExtendedKeyUsageOID.SERVER_AUTH
    )
    _write(folder, "server", server, server_key, f"for {', '.join(hosts)}")
    for user in clients:
        client, client_key = _issue(authority, key, user, days, None, ExtendedKeyUsageOID.CLIENT_AUTH)
        _write(folder, f"client-{user}", client, client_key, f"for the user {user}")


def _read_authority(folder: Path) -> tuple[x509.Certificate, Key]:
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    try:
        authority = x509.load_pem_x509_certificate(read_text(folder / "ca.pem").encode())
        key = serialization.load_pem_private_key(read_text(folder / "ca.key").encode(), password=None)
    except (ValueError, TypeError) as error:
        raise CommandError(
            f"cannot read {folder / 'ca.pem'} and ca.key: expected files created by `jmsish cert`"
        ) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != authority.public_key():
        raise CommandError(f"{folder / 'ca.key'} does not match ca.pem, or was not created by `jmsish cert`")
    return authority, key


def _new_authority() -> tuple[x509.Certificate, Key]:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    # The random suffix distinguishes two development CAs in one trust store.
    name = _subject(f"jmsish development CA {x509.random_serial_number() & 0xFFFFFF:06x}")
    builder = (
        _certificate_builder(name, name, key, _now() + datetime.timedelta(days=CA_DAYS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return builder.sign(key, hashes.SHA256()), key


def _issue(
    authority: x509.Certificate,
    authority_key: Key,
    name: str,
    days: int,
    alternative_names: x509.SubjectAlternativeName | None,
    purpose: x509.ObjectIdentifier,
) -> tuple[x509.Certificate, Key]:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    # A host name that is too long for the common name appears only as a subject alternative name.
    subject = _subject(name if alternative_names is None or len(name) <= COMMON_NAME_LENGTH else None)
    base = _certificate_builder(subject, authority.subject, key, _expiry(days, authority))
    builder = (
        base.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()), critical=False)
    )
    if alternative_names is not None:
        builder = builder.add_extension(alternative_names, critical=False)
    return builder.sign(authority_key, hashes.SHA256()), key


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _expiry(days: int, authority: x509.Certificate) -> datetime.datetime:
    """Return the expiry time, which must not be later than the CA's."""
    ca_expiry = authority.not_valid_after_utc
    days_left = (ca_expiry - _now()).days
    if days > days_left:
        raise CommandError(
            f"a certificate valid for {days} days would outlive ca.pem, which expires on {ca_expiry:%Y-%m-%d}: "
            + (f"use at most --days {days_left}, or " if days_left > 0 else "")
            + "remove ca.pem and ca.key to create a new CA"
        )
    return _now() + datetime.timedelta(days=days)


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: Key, until: datetime.datetime
) -> x509.CertificateBuilder:
    from cryptography import x509

    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_now() - CLOCK_SKEW)
        .not_valid_after(until)
    )


def _subject(name: str | None) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    try:
        parts = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION)]
        if name is not None:
            parts.append(x509.NameAttribute(NameOID.COMMON_NAME, name))
        return x509.Name(parts)
    except ValueError as error:  # at most 64 characters
        raise CommandError(f"cannot create a certificate for {name!r}: {error}") from error


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    from cryptography import x509

    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _alternative_names(hosts: Sequence[str]) -> x509.SubjectAlternativeName:
    from cryptography import x509

    names: list[x509.GeneralName] = []
    for host in hosts:
        with contextlib.suppress(ValueError):
            names.append(x509.IPAddress(ipaddress.ip_address(host.strip("[]"))))
            continue
        try:
            name = host.encode("idna").decode()
        except UnicodeError as error:
            raise CommandError(f"{host!r} is not a valid host name") from error
        if not _HOST.fullmatch(name):
            raise CommandError(f"{host!r} is not a valid host name or IP address")
        names.append(x509.DNSName(name))
    return x509.SubjectAlternativeName(names)


def _write(folder: Path, name: str, certificate: x509.Certificate, key: Key, description: str) -> None:
    """Write NAME.key and NAME.pem, the key first so that a broker that notices the certificate also finds its key."""
    from cryptography.hazmat.primitives import serialization

    key_pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    replace_file(os.fspath(folder / f"{name}.key"), key_pem.decode())
    certificate_pem = certificate.public_bytes(serialization.Encoding.PEM).decode()
    replace_file(os.fspath(folder / f"{name}.pem"), certificate_pem, mode=0o644)
    print(f"{folder / name}.pem and .key: {description}")
