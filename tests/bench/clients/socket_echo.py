"""The floor for a round trip: blocking sockets and a child process that echoes, with no broker or protocol."""

import os
import socket

from tests.bench.clients.protocol import TEXT, BaseProgram


class Program(BaseProgram):
    def sync_send(self, count, queue):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = socket.create_connection(listener.getsockname())
            server, _ = listener.accept()
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not (child := os.fork()):
            client.close()
            while data := server.recv(4096):
                server.sendall(data)
            os._exit(0)
        server.close()
        data = TEXT.encode()
        with client:
            for _ in self.watch.laps(count):
                client.sendall(data)
                assert client.recv(len(data), socket.MSG_WAITALL) == data
        os.waitpid(child, 0)


if __name__ == "__main__":
    Program.serve()
