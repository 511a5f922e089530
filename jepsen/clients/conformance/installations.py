"""The nodes that the cases run against, and the steps that the runner performs on them."""
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "cases"))
from cluster import BINARY, SOON, Cluster, Regions
from dev import Dev
from gate import Gate
from relay import Relay

__all__ = ["BINARY", "SOON", "Installation", "Secure", "ThreeRegions"]

# Arguments and options of a `connect` step, as the adapter gets them.
Connection = tuple[list[Any], dict[str, Any]]


class Installation:
    """Regions of real nodes. `steps` has the steps that the runner performs itself."""

    def __init__(self, regions: Regions) -> None:
        self.regions = regions
        self.removed: set[str] = set()
        self.has_started = False
        self.steps: dict[str, Callable[..., object]] = {
            "start": regions.start, "kill": regions.kill, "operator": self.operator,
        }

    def reset(self) -> None:
        """Starts the nodes that do not run, so that no case depends on an earlier one."""
        regions = self.regions
        down = [each for each in regions.ports if any((each, n) not in regions.running for n in regions.nodes(each))]
        regions.start(*(each for each in down if each not in self.removed))
        if not self.has_started:
            regions.accept_conflicts()
        self.has_started = True

    def connection(self, **options: Any) -> Connection:
        """Turns the options of a `connect` step in a table into addresses and paths."""
        raise NotImplementedError

    def operator(self, region: str, command: str, input: str = "") -> None:
        self.regions.must(region, *command.split(), input=input)

    def close(self) -> None:
        self.regions.kill(*self.regions.ports)


class Secure(Installation):
    """Region eu with three nodes, TLS and access control, and region us with one node. A relay leads to eu."""

    def __init__(self, port: int, directory: Path) -> None:
        super().__init__(Cluster(port, directory))
        self.relay = Relay(self.regions.ports["eu"])
        self.steps |= {"kill_node": self.kill_node, "mute": self.relay.mute, "break": self.relay.break_after}

    def connection(self, to: str = "eu", ca: str = "ca.pem", anonymous: bool = False, **options: Any) -> Connection:
        if to == "us":
            return ["us", self.regions.endpoints["us"]], options
        directory = self.regions.folder
        files = {"ca": ca} if anonymous else {"ca": ca, "cert": "app.pem", "key": "app-key.pem"}
        options["tls"] = {name: str(directory / file) for name, file in files.items()}
        if "token_file" in options:
            options["token_file"] = str(directory / options["token_file"])
        nodes = self.regions.ports["eu"]
        if to == "relay":
            options["routes"] = routes(nodes, self.relay.ports)
        ports = {"eu": nodes, "relay": self.relay.ports, "nowhere": [unused_port(self.regions)]}[to]
        return ["eu", [f"https://localhost:{port}" for port in ports]], options

    def kill_node(self, region: str, node: int | str) -> None:
        self.regions.kill_node(region, self.regions.leader(region) if node == "leader" else node)


class ThreeRegions(Installation):
    """Regions eu, us and asia with one node each. A gate leads to eu. A case can replace them with `anabranch dev`."""

    def __init__(self, port: int, directory: Path) -> None:
        settings = 'access.enabled = false\nmaster-key-file = "master.key"'
        super().__init__(Regions("world", port, sizes={"eu": 1, "us": 1, "asia": 1}, settings=settings, folder=directory))
        (directory / "master.key").touch(0o600)
        (directory / "master.key").write_text(os.urandom(32).hex())
        self.dev: Dev | None = None
        self.steps |= {"gate": lambda state: self.gate.set(state), "remove": self.remove}

    def reset(self) -> None:
        self.end_dev()
        super().reset()
        # gRPC remembers a failed address across clients, so each case gets a new one.
        self.gate = Gate(self.regions.ports["eu"][0])

    def connection(self, to: str = "eu", mixed: bool = False, **options: Any) -> Connection:
        if self.dev:
            endpoints = dict(self.dev.endpoints)
        else:
            ports = {"eu": self.gate.port, "us": self.regions.ports["us"][0]}
            if to == "nowhere":
                ports[to] = unused_port(self.regions)
            endpoints = {name: [f"http://127.0.0.1:{port}"] for name, port in ports.items()}
            options["routes"] = routes(self.regions.ports["eu"], [self.gate.port])
        own = endpoints.pop(to)
        if mixed:
            own = own + endpoints.pop("us")
        others = [{"region": name, "endpoints": each} for name, each in endpoints.items()]
        return [to, own], {"fallback_regions": others} | options

    def operator(self, region: str, command: str, input: str = "") -> None:
        if self.dev:
            self.dev.operator(region, command)
        else:
            super().operator(region, command, input)

    def remove(self, region: str) -> None:
        self.removed.add(region)
        # Another case keeps payloads in one region only.
        self.regions.seal(region, by="us", flags="--lose-payloads")

    def start_dev(self, regions: int) -> None:
        self.dev = Dev(self.regions.folder)
        self.dev.start(regions)

    def end_dev(self) -> None:
        if self.dev:
            self.dev.close()
            self.dev = None

    def close(self) -> None:
        self.end_dev()
        super().close()


def routes(nodes: list[int], proxies: list[int]) -> dict[str, str]:
    return {f"127.0.0.1:{node}": f"127.0.0.1:{proxy}" for node, proxy in zip(nodes, proxies, strict=True)}


def unused_port(regions: Regions) -> int:
    """Returns the fourth port of a node, on which nothing listens."""
    return regions.ports["eu"][0] + 3
