"""A machine whose packets can be dropped, made of Linux network namespaces. This needs root and iproute2.

    this process and its servers -- router -- machine

The router drops the packets, because a kernel notices those that it drops itself. The machine has no loopback
interface, so 127.0.0.1 leads to this process's servers. Its own address is in 127.0.0.0/8 too, because the brokers'
default logins are only for local clients. The namespaces have no names, and end with their processes.
"""

import ctypes
import itertools
import os
import subprocess
from contextlib import ExitStack

_CLONE_NEWNET = 0x40000000
_ROUTE_LOOPBACK = "echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet"
_numbers = itertools.count()


def leave_host_network():
    """Give this thread, and all that it starts, a network of their own. Call this before creating a `Machine`."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
        raise SystemExit(f"cannot create a network namespace, which needs root: {os.strerror(ctypes.get_errno())}")
    _run(
        [],
        "ip link set lo up",
        "ip address flush dev lo to 127.0.0.0/8",
        "ip address add 127.0.0.1/32 dev lo",
        _ROUTE_LOOPBACK,
    )


def _run(prefix, *commands):
    subprocess.run([*prefix, "sh", "-ec", "\n".join(commands)], check=True)


def _connect(device, address, route):
    return f"ip address add {address}/30 dev {device} scope global; ip link set {device} up; ip route add {route}"


class Machine:
    """A command that begins with `prefix` runs on the machine, which this process reaches at `address`."""

    def __enter__(self):
        number = next(_numbers)
        net, device = f"127.1.{number}", f"machine{number}"
        self.address = f"{net}.6"
        self._rules = []
        with ExitStack() as stack:
            router, machine = (self._create_namespace(stack) for _ in range(2))
            self._router, self.prefix = (["nsenter", "--net", f"--target={pid}"] for pid in (router, machine))
            _run(
                [],
                f"ip link add name {device} type veth peer name outer netns {router}",
                _connect(device, f"{net}.1", f"{self.address} via {net}.2"),
            )
            _run(
                self._router,
                _ROUTE_LOOPBACK,
                "echo 1 > /proc/sys/net/ipv4/ip_forward",
                f"ip link add name inner type veth peer name outer netns {machine}",
                _connect("outer", f"{net}.2", f"default via {net}.1"),
                _connect("inner", f"{net}.5", f"{self.address} dev inner"),
            )
            _run(self.prefix, _ROUTE_LOOPBACK, _connect("outer", self.address, f"default via {net}.5"))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _create_namespace(self, stack):
        """Return the ID of a process that keeps a new namespace until its input is closed."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert process.stdout.readline(), "cannot create a network namespace"
        return process.pid

    def cut(self, ports):
        """Drop all packets between the machine and the servers on these ports."""
        self._rules = [f"ipproto 6 {side} {port} blackhole" for port in ports for side in ("sport", "dport")]
        _run(self._router, *(f"ip rule add {rule}" for rule in self._rules))

    def heal(self):
        rules, self._rules = self._rules, []
        _run(self._router, *(f"ip rule delete {rule}" for rule in rules))
