"""PgBouncer in transaction mode, on a free loopback port."""

import os
import shutil
import socket
import subprocess
from contextlib import contextmanager

from tests.interop import fetch
from tests.interop.brokers.base import free_port
from tests.support.app import wait_for


@contextmanager
def run_pgbouncer(postgres, **settings):
    """Yield the port."""
    program, port = shutil.which("pgbouncer", path="/usr/sbin") or fetch.program("pgbouncer", "this test"), free_port()
    (postgres.folder / "users").write_text('"postgres" ""\n')
    (postgres.folder / "pgbouncer.ini").write_text(
        f"[databases]\n* = host=127.0.0.1 port={postgres.port}\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = trust\n"
        "auth_file = users\npool_mode = transaction\n"
        + "".join(f"{name} = {value}\n" for name, value in settings.items())
    )
    user = {"user": "postgres"} if os.geteuid() == 0 else {}
    with subprocess.Popen([program, "-q", "pgbouncer.ini"], cwd=postgres.folder, **user) as process:
        try:
            wait_for(lambda: _is_listening(port))
            yield port
        finally:
            process.kill()


def _is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
