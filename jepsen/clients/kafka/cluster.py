"""Regions of real nodes, as Kafka's clients see them. `Regions` starts and kills nodes, and finds leaders."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))
from regions import BINARY, SOON, Regions, eventually

__all__ = ["BINARY", "SOON", "Cluster", "Regions", "eventually"]


class Cluster(Regions):
    """By default, region eu with three nodes, and us and asia with one each. They use 20 ports from `first` on."""

    def __init__(self, first, name="kafka", **options):
        super().__init__(name, first, extra="kafka", **options)

    def brokers(self, region):
        """Returns the value of `bootstrap.servers` for a region."""
        return ",".join(f"127.0.0.1:{port + 3}" for port in self.ports[region])
