"""Three regions with TLS and passwords. The links between them pass through this process, so it can cut them."""

from pathlib import Path

from cluster import Cluster, eventually
from librdkafka import Region
from links import Links

PASSWORD = "correct-horse-battery"
MECHANISM = "SCRAM-SHA-512"


class Installation(Cluster):
    """Region eu has three nodes, and us and asia have one each. They use 30 ports from `first` on."""

    def __init__(self, first: int) -> None:
        super().__init__(first, "tools", settings="")
        self.ca = (self.folder / "ca.pem").resolve()
        gossip = {region: [port + 2 for port in ports] for region, ports in self.ports.items()}
        self.links = Links(gossip, first + 20)

    def config(self, region: str, node: int) -> str:
        text = super().config(region, node)
        for port, relay in self.links.relays[region].items():
            text = text.replace(f"'127.0.0.1:{port}'", f"'127.0.0.1:{relay}'")
        return text

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str | Path]:
        files = ["--ca", self.ca, "--cert", self.folder / f"{region}.pem", "--key", self.folder / f"{region}-key.pem"]
        return ["--endpoint", ",".join(f"https://127.0.0.1:{port}" for port in ports), *files]

    def settle(self) -> None:
        """Waits until all regions hold what eu has written so far."""
        self.must("eu", "append", "settle-1", "Settled", "--regions=3", "--within=60")

    def add_user(self, user: str, permissions: str) -> None:
        self.must("eu", "access", "allow", f"{user}s", permissions, "*")
        self.must("eu", "access", "assign", user, f"{user}s")
        self.must("eu", "access", "password", user, "--scram", "sha-512", input=PASSWORD)
        for region in self.ports:
            eventually(
                f"{region} knows {user}", lambda at=region: f"{user}: password" in self.must(at, "access", "list")
            )

    def kafka(self, region: str, user: str) -> Region:
        login = {"sasl_mechanism": MECHANISM, "sasl_username": user, "sasl_password": PASSWORD}
        return Region(self, region, security_protocol="SASL_SSL", ssl_ca_location=str(self.ca), **login)

    def java_properties(self, region: str, user: str, prefixes: tuple[str, ...] = ("",)) -> str:
        """Returns the settings with which Kafka's Java clients connect and log in, once for each prefix."""
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        lines = [
            f"bootstrap.servers={self.brokers(region)}",
            "security.protocol=SASL_SSL",
            f"sasl.mechanism={MECHANISM}",
            f'sasl.jaas.config={module} required username="{user}" password="{PASSWORD}";',
            "ssl.truststore.type=PEM",
            f"ssl.truststore.location={self.ca}",
        ]
        return "".join(f"{prefix}{line}\n" for prefix in prefixes for line in lines)

    def connection_string(self, region: str, user: str) -> str:
        """Returns the address of a region for KurrentDB's clients."""
        nodes = ",".join(f"localhost:{port}" for port in self.ports[region])
        return f"kurrentdb://{user}:{PASSWORD}@{nodes}?tlsCAFile={self.ca}"
