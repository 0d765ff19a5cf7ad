"""Locate or download the third-party clients and brokers. Downloads are kept in the user's cache directory."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


def _read_rabbitmq_version(home: str) -> str:
    for application in Path(home).glob("plugins/rabbit-[0-9]*"):
        return application.name.removeprefix("rabbit-")
    raise ValueError(f"JMSISH_RABBITMQ_HOME is {home!r}: expected a folder with sbin and plugins/rabbit-VERSION")


RHEA = "rhea@3.0.5"
WS = "ws@8.23.4"
QPID_JMS = "2.11.0"
ARTEMIS = os.environ.get("JMSISH_ARTEMIS") or "2.58.0"
BROKER_J = os.environ.get("JMSISH_BROKER_J") or "10.1.1"
CLASSIC = os.environ.get("JMSISH_CLASSIC") or "6.4.1"
RABBITMQ_HOME = os.environ.get("JMSISH_RABBITMQ_HOME")
RABBITMQ = _read_rabbitmq_version(RABBITMQ_HOME) if RABBITMQ_HOME else os.environ.get("JMSISH_RABBITMQ") or "4.2.5"
OTHER_RELEASES = any(
    os.environ.get(f"JMSISH_{name}") for name in ("ARTEMIS", "BROKER_J", "CLASSIC", "RABBITMQ", "RABBITMQ_HOME")
)
# Maven mirrors can lack the archive of the newest Artemis, so its server's libraries go into an earlier one.
ARTEMIS_DISTRIBUTION = {"2.58.0": "2.56.0"}.get(ARTEMIS, ARTEMIS)
SPRING = "7.1.1"
GO_AMQP = "github.com/Azure/go-amqp"
GO_AMQP_VERSION = "v1.8.0"

POM = """<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>jmsish</groupId><artifactId>interop</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
{}
  </dependencies>
</project>
"""
DEPENDENCY = "    <dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
NO_LOGGING = "org.slf4j:slf4j-nop:2.0.20"
QPID_JMS_JAVAX = "1.17.0"
"""The Qpid JMS release for JORAM, which needs the javax.jms package."""

JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx512m"]
"""Favour start-up time over throughput."""
JAVA = ["java", *JVM_OPTIONS]
JAVAC_OPTIONS = ["--release", "25", "-nowarn", "-Xlint:none"]


class Missing(Exception):
    """A prerequisite is not installed and cannot be downloaded."""


def cache(*parts: str) -> Path:
    base = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    folder = base.joinpath("jmsish-interop", *parts)
    folder.mkdir(parents=True, exist_ok=True)
    return folder


@contextmanager
def _locked_cache(name: str) -> Iterator[Path]:
    """Lock a cache folder, so that parallel test processes do not install into it at the same time."""
    if sys.platform == "win32":
        raise Missing("the interoperability tests need a POSIX system")
    import fcntl

    folder = cache(name)
    with (folder / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder


def program(name: str, needed_by: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise Missing(f"{needed_by} needs {name}, which is not installed")
    return path


def proton() -> None:
    if importlib.util.find_spec("proton") is None:
        raise Missing("python-qpid-proton is not installed (pip install '.[peers]', needs a C compiler)")


def stomp() -> None:
    if importlib.util.find_spec("stomp") is None:
        raise Missing("stomp.py is not installed (pip install '.[peers]')")


def kerberos(name: str) -> str:
    """Return the path of a program of MIT Kerberos."""
    if importlib.util.find_spec("gssapi") is None:
        raise Missing("gssapi is not installed (pip install '.[kerberos]', needs a C compiler and libkrb5-dev)")
    path = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if path is None:
        raise Missing(f"{name} is not installed (apt-get install krb5-kdc krb5-admin-server krb5-user)")
    return path


def rhea() -> Path:
    """Install rhea and ws, since Node.js has no WebSocket server, and return the value for NODE_PATH."""
    program("node", "rhea")
    npm = program("npm", "rhea")
    with _locked_cache(RHEA) as folder:
        modules = folder / "node_modules"
        if not all((modules / name / "package.json").exists() for name in ("rhea", "ws")):
            (folder / "package.json").write_text('{"private": true}\n')
            _run([npm, "install", "--no-audit", "--no-fund", "--no-save", "--prefix", str(folder), RHEA, WS], folder)
    return modules


def qpid_jms(source: Path) -> str:
    """Compile `source` against Qpid JMS and return the class path."""
    return _java(f"qpid-jms-{QPID_JMS}", [f"org.apache.qpid:qpid-jms-client:{QPID_JMS}", NO_LOGGING], source)


def spring(source: Path) -> str:
    """Compile `source` against Spring JMS, Jackson, Artemis's core client and Qpid JMS, and return the class path."""
    artifacts = [
        f"org.springframework:spring-jms:{SPRING}",
        f"org.springframework:spring-context:{SPRING}",
        "com.fasterxml.jackson.core:jackson-databind:2.23.1",
        "org.apache.artemis:artemis-jakarta-client:2.58.0",
        f"org.apache.qpid:qpid-jms-client:{QPID_JMS}",
        NO_LOGGING,
    ]
    return _java(f"spring-{SPRING}", artifacts, source)


def joram(source: Path) -> str:
    """Compile `source` and return a class path with the JORAM tests, JUnit and Qpid JMS."""
    artifacts = [
        "org.fusesource.joram-jms-tests:joram-jms-tests:1.0",
        f"org.apache.qpid:qpid-jms-client:{QPID_JMS_JAVAX}",
    ]
    artifacts += ["org.junit.platform:junit-platform-console:6.1.3", "org.junit.vintage:junit-vintage-engine:6.1.3"]
    artifacts += [NO_LOGGING]
    return _java("joram-jms-tests-1.0", artifacts, source)


def _java(name: str, artifacts: list[str], source: Path) -> str:
    """Compile `source` against the Maven artifacts and return the class path."""
    program("java", name)
    javac = program("javac", name)
    with _locked_cache(name) as folder:
        listing, pom = folder / "classpath.txt", folder / "pom.xml"
        project = POM.format("\n".join(DEPENDENCY.format(*artifact.split(":")) for artifact in artifacts))
        if not _resolved(listing) or pom.read_text() != project:
            pom.write_text(project)
            _maven(folder, "dependency:build-classpath", f"-Dmdep.outputFile={listing}")
        path = listing.read_text().strip()
        classes = folder / hashlib.sha256(source.read_bytes()).hexdigest()[:16]
        if not classes.exists():
            partial = classes.with_suffix(".partial")
            shutil.rmtree(partial, ignore_errors=True)
            _run([javac, *JAVAC_OPTIONS, "-cp", path, "-d", str(partial), str(source.resolve())], folder)
            partial.rename(classes)
    return os.pathsep.join([str(classes), path])


def _resolved(listing: Path) -> bool:
    return listing.exists() and all(Path(jar).exists() for jar in listing.read_text().split(os.pathsep))


def artemis() -> Path:
    """Unpack Artemis and return its home directory."""
    # Artemis left the ActiveMQ project, and its Maven group, with version 2.50.
    if _release(ARTEMIS) >= (2, 50):
        artifact = f"org.apache.artemis:apache-artemis:{ARTEMIS_DISTRIBUTION}:tar.gz"
    else:
        artifact = f"org.apache.activemq:apache-artemis:{ARTEMIS_DISTRIBUTION}:zip"
    adapt = None if ARTEMIS_DISTRIBUTION == ARTEMIS else _replace_artemis_server
    return _distribution(f"artemis-{ARTEMIS}", artifact, f"apache-artemis-{ARTEMIS_DISTRIBUTION}", adapt)


def _replace_artemis_server(home: Path) -> None:
    """Replace a distribution's server, journal and AMQP module, and what they need, with those of `ARTEMIS`."""
    unused = "<exclusion><groupId>*</groupId><artifactId>artemis-jdbc-store</artifactId></exclusion>"
    names = ("artemis-server", "artemis-amqp-protocol")
    dependencies = "\n".join(DEPENDENCY.format("org.apache.artemis", name, ARTEMIS) for name in names)
    dependencies = dependencies.replace("</version>", f"</version><exclusions>{unused}</exclusions>")
    (home / "pom.xml").write_text(POM.format(dependencies))
    _maven(home, "dependency:copy-dependencies", "-DoutputDirectory=replacements")
    for jar in (home / "replacements").iterdir():
        name = re.split(r"-\d", jar.name)[0]
        for old in (home / "lib").glob(f"{name}-[0-9]*.jar"):
            old.unlink()
        jar.rename(home / "lib" / jar.name)


def broker_j() -> Path:
    """Unpack Qpid Broker-J and return its home directory."""
    artifact = f"org.apache.qpid:apache-qpid-broker-j:{BROKER_J}:tar.gz"
    return _distribution(f"broker-j-{BROKER_J}", artifact, f"qpid-broker/{BROKER_J}")


def _release(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in version.split("."))


def _distribution(name: str, artifact: str, root: str, adapt: Callable[[Path], None] | None = None) -> Path:
    """Unpack a binary distribution from Maven Central, let `adapt` change its folder `root`, and return that."""
    program("java", name)
    with _locked_cache(name) as folder:
        home, partial = folder / root, folder / "partial"
        if not home.exists():
            shutil.rmtree(partial, ignore_errors=True)
            _maven(folder, "dependency:copy", f"-Dartifact={artifact}:bin", f"-DoutputDirectory={partial}")
            (archive,) = partial.iterdir()
            shutil.unpack_archive(archive, partial)
            for script in (partial / root / "bin").iterdir():
                script.chmod(0o755)  # A zip file loses the permissions.
            if adapt is not None:
                adapt(partial / root)
            home.parent.mkdir(exist_ok=True)
            (partial / root).rename(home)
            shutil.rmtree(partial)
    return home


def classic(source: Path) -> str:
    """Compile `source` against ActiveMQ Classic and return the class path."""
    modules = ("broker", "amqp", "kahadb-store", "jaas")
    artifacts = [f"org.apache.activemq:activemq-{name}:{CLASSIC}" for name in modules]
    return _java(f"activemq-{CLASSIC}", [*artifacts, NO_LOGGING], source)


def rabbitmq() -> Path:
    """Return the folder of RabbitMQ 4's scripts."""
    home = Path(RABBITMQ_HOME).resolve() if RABBITMQ_HOME else _install_rabbitmq() / "lib/rabbitmq"
    return home / "sbin"


def erlang() -> Path:
    """Return the folder of the programs `erl` and `epmd` for RabbitMQ 4."""
    return Path(program("erl", "JMSISH_RABBITMQ_HOME")).parent if RABBITMQ_HOME else _install_rabbitmq() / "bin"


def _install_rabbitmq() -> Path:
    """Install RabbitMQ 4 and Erlang from conda-forge and return the environment's prefix."""
    with _locked_cache(f"rabbitmq-{RABBITMQ}") as folder:
        # A conda environment cannot be renamed into place, so a marker file shows that it is complete.
        prefix, marker = folder / "env", folder / "installed"
        if not marker.exists():
            command = [program("micromamba", "RabbitMQ 4"), "create", "--yes", "--quiet", "--prefix", str(prefix)]
            shutil.rmtree(prefix, ignore_errors=True)
            _run([*command, "--override-channels", "-c", "conda-forge", f"rabbitmq-server={RABBITMQ}"], folder)
            marker.touch()
    return prefix


def rabbitmq_3() -> Path:
    """Return the start script of Debian's RabbitMQ. The wrapper on the PATH is unsuitable because it switches user."""
    server = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
    if not server.exists():
        raise Missing("RabbitMQ 3 is not installed (apt-get install rabbitmq-server)")
    return server


def go_compiler() -> str:
    default = Path("/usr/local/go/bin/go")  # Go's installer does not add this to the PATH.
    return str(default) if default.exists() else program("go", "a peer written in Go")


def go_amqp() -> Path:
    """Compile the tests of go-amqp and return the executable."""
    go = go_compiler()
    with _locked_cache(f"go-amqp-{GO_AMQP_VERSION}") as folder:
        tests = folder / "go-amqp.test"
        if not tests.exists():
            (folder / "go.mod").write_text("module interop\n\ngo 1.27\n")
            partial = folder / "partial.test"
            _run([go, "get", "-t", f"{GO_AMQP}@{GO_AMQP_VERSION}"], folder)
            _run([go, "test", "-c", "-o", str(partial), GO_AMQP], folder)
            partial.rename(tests)
    return tests


def _maven(folder: Path, *arguments: str) -> None:
    _run([program("mvn", "a download from Maven Central"), "-q", "-B", *arguments], folder)


def _run(command: list[str], folder: Path) -> None:
    result = subprocess.run(
        command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600
    )
    if result.returncode:
        raise Missing(f"{Path(command[0]).name} {command[1]} failed: {result.stdout.strip()[-600:]}")
