"""A TCP proxy that loses the answers of nodes."""
import socket
from contextlib import suppress
from threading import Thread

from cluster import Pipe


class Relay:
    """Each of `ports` leads to one of the targets. A fault affects only the connections that are open."""

    def __init__(self, targets: list[int]) -> None:
        self._answers: list[Pipe] = []
        self.ports = [self._listen(target) for target in targets]

    def mute(self) -> None:
        for pipe in self._answers:
            pipe.muted = True

    def break_after(self, answer_bytes: int) -> None:
        for pipe in self._answers:
            pipe.bytes_left = answer_bytes

    def _listen(self, target: int) -> int:
        listener = socket.create_server(("127.0.0.1", 0))
        Thread(target=self._accept, args=(listener, target), daemon=True).start()
        return listener.getsockname()[1]

    def _accept(self, listener: socket.socket, target: int) -> None:
        while True:
            client, _ = listener.accept()
            with suppress(ConnectionError):
                node = socket.create_connection(("127.0.0.1", target))
                self._answers.append(Pipe(node, client))
                Pipe(client, node)
