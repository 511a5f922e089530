"""The state of a region, as its leader sees it."""
import grpc

from ._errors import Unavailable
from ._nodes import Node
from .v1.cluster_pb2 import StatusRequest, StatusResponse


def _status(node: Node, timeout: float) -> StatusResponse:
    try:
        status = node.cluster.Status(StatusRequest(), timeout=timeout)
        if status.leader not in (0, status.node):
            # Only the leader knows links and problems. A call that names the region is passed on to it.
            to_leader = [("anabranch-region", status.region)]
            status = node.cluster.Status(StatusRequest(), timeout=timeout, metadata=to_leader)
    except grpc.RpcError as error:
        raise Unavailable(error.details() or error.code().name) from None
    if status.leader != status.node:
        raise Unavailable(f"region {status.region} has no leader")
    return status


def is_healthy(node: Node, timeout: float) -> bool:
    """Returns true if the node's region accepts appends and follows the global order. Raises `Unavailable`."""
    status = _status(node, timeout)
    return any(each.region == status.region and each.part == "member" and not each.held for each in status.regions)
