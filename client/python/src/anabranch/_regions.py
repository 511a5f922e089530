"""The regions of a client, and the one in which its calls begin."""
from collections.abc import Mapping, Sequence
from functools import partial
from threading import Lock

from ._nodes import Nodes
from ._process import PerProcess
from ._types import Login, Tls
from ._watchdog import Watchdog


class Regions:
    """Calls that may move begin in `present`, and all others in `own`. A region may fail for `patience` seconds."""

    def __init__(self, all: list[Nodes], own: Nodes, patience: float) -> None:
        self.all = all
        self.own = own
        self.present = own
        self.patience = patience
        # A running check of the own region holds this lock.
        self.checking = PerProcess(Lock)
        self.watchdogs = {region: PerProcess(partial(Watchdog, region, patience)) for region in all}

    def after(self, region: Nodes) -> Nodes:
        return self.all[(self.all.index(region) + 1) % len(self.all)]

    def leave(self, failed: Nodes, to: Nodes) -> None:
        """Lets calls begin in another region, unless they have left the failed one before."""
        if self.present is failed:
            self.present = to

    def based_in(self, name: str) -> "Regions":
        """Returns the same regions with another own region."""
        for region in self.all:
            if region.name == name:
                regions = Regions(self.all, region, self.patience)
                regions.watchdogs = self.watchdogs
                return regions
        raise ValueError(f"this client has no region {name!r}, only {[each.name for each in self.all]}")


def connect(
    own: Nodes, fallbacks: Mapping[str, Sequence[str]], patience: float, tls: Tls | None, login: Login | None
) -> Regions:
    if not isinstance(fallbacks, Mapping):
        raise TypeError("fallback_regions must map names to lists of addresses")
    if own.name in fallbacks:
        raise ValueError(f"{own.name!r} is the own region, and cannot be a fallback region")
    if not patience >= 0:
        raise ValueError(f"region_patience must be 0 or more seconds, not {patience!r}")
    return Regions([own, *(Nodes(name, endpoints, tls, login) for name, endpoints in fallbacks.items())], own, patience)
