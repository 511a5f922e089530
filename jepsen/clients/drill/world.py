"""Three regions of one node each, with TLS and passwords. Their links pass through this process, so it can cut them."""

import secrets
import select
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from threading import Thread

sys.path.append(str(Path(__file__).parents[1]))
from regions import BINARY, SOON, Regions, eventually

__all__ = ["BINARY", "PASSWORD", "REGIONS", "SOON", "USER", "World", "eventually"]

REGIONS = ("eu", "us", "asia")
USER = "shop"
PASSWORD = "correct-horse-battery"


class World(Regions):
    """The installation of the drill. It uses 24 ports from `first` on."""

    def __init__(self, first: int) -> None:
        super().__init__("drill", first, "kafka", dict.fromkeys(REGIONS, 1), settings='master-key-file = "master.key"', folder=".")
        Path("master.key").write_text(secrets.token_hex(32))
        self.tuning = self.tuning.replace('"error"', '"info"')
        # Regions that start without data, and wait to be admitted.
        self.guests: set[str] = set()
        # Pairs of sender and receiver whose packets are dropped.
        self.dropped: set[tuple[str, str]] = set()
        more = iter(range(first + 12, first + 24))
        self.http = {region: next(more) for region in REGIONS}
        self.global_order = {region: next(more) for region in REGIONS}
        self.relays = {(near, far): next(more) for near in REGIONS for far in REGIONS if near != far}
        for (near, far), port in self.relays.items():
            front = socket.socket(type=socket.SOCK_DGRAM)
            front.bind(("127.0.0.1", port))
            Thread(target=self._relay, args=(front, near, far), daemon=True).start()

    def _relay(self, front: socket.socket, near: str, far: str) -> None:
        """Passes on the packets of the connections that `near` opens to `far`."""
        back = socket.socket(type=socket.SOCK_DGRAM)
        back.connect(("127.0.0.1", self.ports[far][0] + 2))
        while True:
            for ready in select.select([front, back], [], [])[0]:
                with suppress(ConnectionRefusedError, BlockingIOError):
                    packet = ready.recv(65536, socket.MSG_DONTWAIT)
                    if ready is front and (near, far) not in self.dropped:
                        back.send(packet)
                    if ready is back and (far, near) not in self.dropped:
                        front.sendto(packet, ("127.0.0.1", self.ports[near][0] + 2))

    def config(self, region: str, node: int) -> str:
        text = super().config(region, node)
        for far in self.others(region):
            text = text.replace(repr([self.listens_at(far, 1)[2]]), repr([f"127.0.0.1:{self.relays[region, far]}"]))
        return text

    def settings_of(self, region: str) -> str:
        return f"""
            listen.http = "127.0.0.1:{self.http[region]}"
            listen.global = "127.0.0.1:{self.global_order[region]}"
            guest = {str(region in self.guests).lower()}
        """

    def endpoint(self, region: str) -> str:
        return f"https://127.0.0.1:{self.ports[region][0]}"

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        return f"--endpoint {self.endpoint(region)} --ca ca.pem --cert {region}.pem --key {region}-key.pem".split()

    def start_node(self, region: str, node: int) -> subprocess.Popen[bytes]:
        with open(f"{region}.log", "a") as log:
            return super().start_node(region, node, stdout=log, stderr=log)

    def others(self, region: str) -> list[str]:
        return [other for other in REGIONS if other != region]

    def cut(self, region: str, sending: bool = True, receiving: bool = True) -> None:
        self.dropped |= {(region, other) for other in self.others(region) if sending}
        self.dropped |= {(other, region) for other in self.others(region) if receiving}

    def heal(self) -> None:
        self.dropped = set()

    def freeze(self, region: str) -> None:
        self.running[region, 1].send_signal(signal.SIGSTOP)

    def thaw(self, region: str) -> None:
        self.running[region, 1].send_signal(signal.SIGCONT)

    def insist(self, region: str, *words: str, operator: bool = False) -> str:
        """Repeats a command until it succeeds, as the manual allows. Returns its output."""
        tries: list[subprocess.CompletedProcess[str]] = []

        def succeeds() -> bool:
            tries.append(self.operate(region, " ".join(words)) if operator else self.anabranch(region, *words))
            with open("commands.log", "a") as log:
                print(f"{region}$", *words, f"\n{tries[-1].stdout}{tries[-1].stderr}", file=log)
            return tries[-1].returncode == 0

        try:
            eventually(f"`{' '.join(words)}` in {region}", succeeds, pause=0.5)
        except AssertionError as late:
            raise AssertionError(f"{late}: {tries[-1].stderr.strip()}") from None
        return tries[-1].stdout

    def add_users(self) -> None:
        self.must("eu", "access", "allow", "apps", "read,append,consume", "*")
        self.must("eu", "access", "allow", "apps", "read", "$forgotten")
        self.must("eu", "access", "assign", USER, "apps")
        self.must("eu", "access", "password", USER, input=PASSWORD)
        self.must("eu", "access", "assign", "root", "admins")
        self.must("eu", "access", "allow", "admins", "administer")
        self.must("eu", "access", "password", "root", input=PASSWORD)
        self.insist("eu", "append", "product-1", "Listed", "--regions", "3")

    def settings_for(self, region: str) -> dict[str, object]:
        """Returns all that an application needs to connect. Its own region comes first."""
        ports = {
            name: {
                "api": self.ports[name][0],
                "kafka": self.ports[name][0] + 3,
                "http": self.http[name],
                "global": self.global_order[name],
            }
            for name in REGIONS
        }
        regions = [{"name": name, **ports[name]} for name in (region, *self.others(region))]
        return {"regions": regions, "ca": str(Path("ca.pem").resolve()), "user": USER, "password": PASSWORD}
