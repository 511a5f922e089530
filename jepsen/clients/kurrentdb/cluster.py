"""Three regions of real nodes, as KurrentDB's clients see them."""
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))
from regions import SOON, Regions, eventually

__all__ = ["SOON", "Cluster", "Regions", "eventually"]

PASSWORD = "correct-horse-battery"


class Cluster(Regions):
    """All nodes have TLS and access control. Clients log in as `ada`, with a password."""

    def __init__(self):
        super().__init__("kurrentdb", first=21200, extra="global", settings="")

    def endpoint_flags(self, region, ports):
        files = {"--ca": "ca.pem", "--cert": f"{region}.pem", "--key": f"{region}-key.pem"}
        flags = [word for flag, file in files.items() for word in (flag, self.folder / file)]
        return ["--endpoint", ",".join(f"https://127.0.0.1:{port}" for port in ports), *flags]

    def add_user(self):
        self.must("eu", "access", "allow", "admins", "administer")
        self.must("eu", "access", "assign", "ada", "admins")
        self.must("eu", "access", "password", "ada", input=PASSWORD)
        for region in self.ports:
            eventually(f"{region} knows ada", lambda: "ada: password" in self.must(region, "access", "list"))

    def address(self, region):
        """Returns the connection string of a region."""
        return self._address_of(self.ports[region])

    def global_address(self, region):
        return self._address_of([self.ports[region][0] + 3])

    def _address_of(self, ports):
        nodes = ",".join(f"localhost:{port}" for port in ports)
        return f"kurrentdb://ada:{PASSWORD}@{nodes}?tlsCAFile={(self.folder / 'ca.pem').resolve()}"
