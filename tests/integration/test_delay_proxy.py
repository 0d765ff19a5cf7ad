"""The proxy on which round-trip tests and benchmarks rely."""

import socket
import sys
import threading
import time

import pytest

from tests.support.delay_proxy import DelayProxy, delayed_port

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="exact counts need /proc")


@pytest.fixture
def echo_port():
    def serve():
        with listener.accept()[0] as sock:
            while data := sock.recv(65536):
                sock.sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        thread.join()


def connect(port):
    sock = socket.create_connection(("127.0.0.1", port))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def test_each_wait_for_a_reply_counts(echo_port):
    with DelayProxy(echo_port) as proxy, connect(proxy.port) as sock:
        with proxy.counting() as counted:
            for _ in range(3):
                sock.sendall(b"x")
                assert sock.recv(1) == b"x"
        assert counted.round_trips == 3


def test_pipelined_requests_count_once_even_if_the_client_is_slower_than_the_network(echo_port):
    with DelayProxy(echo_port, delay=0.001) as proxy, connect(proxy.port) as sock:
        with proxy.counting() as counted:
            for _ in range(5):
                sock.sendall(b"x")
                until = time.thread_time() + 0.03
                while time.thread_time() < until:
                    pass
            assert sock.recv(5, socket.MSG_WAITALL) == b"xxxxx"
        assert counted.round_trips == 1


def test_the_proxy_process_relays_large_data_whole(echo_port):
    data = bytes(range(256)) * 20_000
    with delayed_port(echo_port, 0.001) as port, connect(port) as sock:
        sock.sendall(data)
        assert sock.recv(len(data), socket.MSG_WAITALL) == data
