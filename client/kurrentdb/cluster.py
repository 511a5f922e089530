"""Three regions of real nodes, as KurrentDB's clients see them."""
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))
from regions import SOON, Regions, eventually

__all__ = ["SOON", "Cluster", "eventually"]


class Cluster(Regions):
    def __init__(self):
        super().__init__("kurrentdb", first=21200, extra="global")

    def address(self, region):
        """Returns the connection string of a region."""
        return "kurrentdb://" + ",".join(f"127.0.0.1:{port}" for port in self.ports[region]) + "?tls=false"

    def global_address(self, region):
        return f"kurrentdb://127.0.0.1:{self.ports[region][0] + 3}?tls=false"
