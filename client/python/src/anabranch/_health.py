"""The state of a region, as its leader sees it."""
import math
import time

import grpc

from ._errors import Unavailable
from ._nodes import Node
from ._waits import finish, unary
from .v1.cluster_pb2 import StatusRequest, StatusResponse

# Least time between two questions of a subscription, and the longest wait for an answer.
ASK_EVERY = 1
# Time after which a region has noticed that another one is silent.
LINK_DOWN_WITHIN = 8


async def _status(node: Node, timeout: float) -> StatusResponse:
    try:
        status = await unary(node.cluster.Status, StatusRequest(), timeout=timeout)
        if status.leader not in (0, status.node):
            # Only the leader knows links and problems. A call that names the region is passed on to it.
            to_leader = [("anabranch-region", status.region)]
            status = await unary(node.cluster.Status, StatusRequest(), timeout=timeout, metadata=to_leader)
    except grpc.RpcError as error:
        raise Unavailable(error.details() or error.code().name) from None
    if status.leader != status.node:
        raise Unavailable(f"node {status.node} reaches no leader of region {status.region}")
    return status


def is_healthy(node: Node, timeout: float) -> bool:
    """Returns true if the node's region accepts appends and follows the global order. Raises `Unavailable`."""
    return _is_writing(finish(_status(node, timeout)))


async def may_wait_for_another_region(node: Node, timeout: float, failing: float) -> bool:
    """Returns true if the node's region works, and another one may be the reason why a call has failed for so long."""
    try:
        status = await _status(node, timeout)
    except Unavailable:
        return False
    others = [each for each in status.regions if each.region != status.region and each.part != "sealed"]
    # A disk that hangs shows in no status, so a region with all its links is not excused for ever.
    return _is_writing(status) and (any(each.link != "direct" for each in others) or failing < LINK_DOWN_WITHIN)


def _is_writing(status: StatusResponse) -> bool:
    return any(each.region == status.region and each.part == "member" and not each.held for each in status.regions)


class Health:
    """Links of the region that a subscription reads. If they are unknown, `problem` says why."""

    def __init__(self) -> None:
        self.lost("")

    def lost(self, problem: str) -> None:
        self.cut_off_from: list[str] = []
        self.problem = problem
        self._due = -math.inf

    def refresh(self, node: Node) -> None:
        if time.monotonic() < self._due:
            return
        try:
            regions = finish(_status(node, ASK_EVERY)).regions
            self.cut_off_from = sorted(each.region for each in regions if each.link == "down")
            self.problem = ""
        except Unavailable as error:
            self.lost(str(error))
        self._due = time.monotonic() + ASK_EVERY
