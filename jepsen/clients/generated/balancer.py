"""A TCP load balancer that can lose answers."""
import socket
from contextlib import suppress
from itertools import cycle
from threading import Thread

from cluster import Pipe


class Balancer:
    """Leads each new connection to the next target."""

    def __init__(self, port: int, targets: list[int]) -> None:
        self._open: list[tuple[socket.socket, Pipe]] = []
        listener = socket.create_server(("127.0.0.1", port))
        Thread(target=self._accept, args=(listener, targets), daemon=True).start()

    def mute(self) -> None:
        """Drops the answers on the connections that are open."""
        for _, answers in self._open:
            answers.muted = True

    def disconnect(self) -> None:
        closing, self._open = self._open, []
        for client, _ in closing:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket, targets: list[int]) -> None:
        for target in cycle(targets):
            client, _ = listener.accept()
            node = socket.create_connection(("127.0.0.1", target))
            self._open.append((client, Pipe(node, client)))
            Pipe(client, node)
