"""A TCP proxy that takes a node away from its clients, while the other regions still reach it."""
import socket
from contextlib import suppress
from threading import Lock, Thread

from cluster import Pipe


class Gate:
    """It is `open`, `closed`, `silent` or `frozen`. A new gate lets a request with `Unanswered` pass, and closes."""

    def __init__(self, target: int) -> None:
        self._is_new = True
        self._state = "open"
        self._clients: list[socket.socket] = []
        self._answers: list[Pipe] = []
        self._changing = Lock()
        listener = socket.create_server(("127.0.0.1", 0))
        self.port = listener.getsockname()[1]
        Thread(target=self._accept, args=(listener, target), daemon=True).start()

    def set(self, state: str) -> None:
        self._is_new = False
        with self._changing:
            for pipe in self._answers:
                pipe.muted = state == "frozen"
            while state not in (self._state, "frozen") and self._clients:
                with suppress(OSError):
                    self._clients.pop().shutdown(socket.SHUT_WR)
            self._state = state

    def _accept(self, listener: socket.socket, target: int) -> None:
        while True:
            client, _ = listener.accept()
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._changing:
                if self._state == "closed":
                    client.close()
                    continue
                self._clients.append(client)
                if self._state == "open":
                    Thread(target=self._forward, args=(client, target), daemon=True).start()

    def _forward(self, client: socket.socket, target: int) -> None:
        with suppress(OSError), client:
            node = socket.create_connection(("127.0.0.1", target))
            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._answers.append(Pipe(node, client))
            while data := client.recv(65536):
                if self._is_new and b"Unanswered" in data:
                    self.set("closed")
                node.sendall(data)
