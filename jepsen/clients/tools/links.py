"""UDP relays between regions of any size. They drop the packets of a region that is cut off."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from threading import Thread

HOST = "127.0.0.1"
LARGEST_PACKET = 65536


class Links:
    """`gossip` has the ports of each region. `relays[region]` maps the ports of the others to its relays."""

    def __init__(self, gossip: dict[str, list[int]], first: int) -> None:
        self._cut: str | None = None
        self.relays: dict[str, dict[int, int]] = {region: {} for region in gossip}
        free = count(first)
        for near, relays in self.relays.items():
            for far in gossip.keys() - {near}:
                for port in gossip[far]:
                    relays[port] = next(free)
                    self._relay(relays[port], port, {near, far})

    @contextmanager
    def cut(self, region: str) -> Iterator[None]:
        self._cut = region
        try:
            yield
        finally:
            self._cut = None

    def _relay(self, port: int, target: int, regions: set[str]) -> None:
        front = socket.socket(type=socket.SOCK_DGRAM)
        front.bind((HOST, port))
        # Each sender has its own socket, so that the answers find their way back.
        backs: dict[object, socket.socket] = {}

        def forward(packet: bytes, sender: object) -> None:
            if sender not in backs:
                backs[sender] = socket.socket(type=socket.SOCK_DGRAM)
                backs[sender].connect((HOST, target))
                self._pump(backs[sender], regions, lambda answer, _: front.sendto(answer, sender))
            backs[sender].send(packet)

        self._pump(front, regions, forward)

    def _pump(self, source: socket.socket, regions: set[str], deliver: Callable[[bytes, object], object]) -> None:
        def run() -> None:
            while True:
                with suppress(ConnectionRefusedError):
                    packet, sender = source.recvfrom(LARGEST_PACKET)
                    if self._cut not in regions:
                        deliver(packet, sender)

        Thread(target=run, daemon=True).start()
