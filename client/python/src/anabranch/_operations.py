"""Operations that a node prepares and appends in one call.

The node makes their event anew for each attempt. So a retry is safe only if it gives the same event, and if the node
knows the producer. All other operations are prepared first, and their event is appended like any other.
"""
import math
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import grpc

from ._waits import unary
from .v1.aggregates_pb2 import OperateRequest
from .v1.cluster_pb2 import StatusRequest
from .v1.events_pb2 import AppendRequest

if TYPE_CHECKING:
    from ._nodes import Node

# Actions whose event depends on a list, or on the regions that exist.
_PLACED = ("insert", "delete", "move", "update", "spread")
# Options of `append` that need a prepared event. Nodes of release 0.4.0 would ignore a condition, and another region
# may have another definition.
_NEED_EVENT = ("expect", "condition", "retry_elsewhere")
# Format of release 0.4.0. Once it is in use, no region has a node that ignores the producer.
_FORMAT = 4
_ASK_EVERY = 60
_ASK_WITHIN = 1


@dataclass(frozen=True)
class Operations:
    """Argument of `Client.append` in place of events."""

    stream: str
    texts: list[str]

    def __iter__(self) -> Iterator[Any]:
        return iter(())

    def request(self, append: AppendRequest) -> OperateRequest:
        return OperateRequest(
            operations={"stream": self.stream, "operations": self.texts, "session_token": append.session_token},
            producer=append.producer,
            regions=append.regions,
            regions_deadline_ms=append.regions_deadline_ms,
            own_rights_only=append.own_rights_only,
            first_sent_ms_ago=append.first_sent_ms_ago,
            done=append.done if append.HasField("done") else None,
        )


def fit_one_call(operations: list[Mapping[str, Any]], options: Mapping[str, Any]) -> bool:
    return all(options.get(name) in (None, False) for name in _NEED_EVENT) and all(
        isinstance(each, dict) and each.get("do") not in _PLACED and "at" not in each for each in operations
    )


class Support:
    """Knowledge of whether all nodes recognise the retry of such a call."""

    def __init__(self) -> None:
        self.is_known = False
        self._ask_at = -math.inf

    async def ask(self, node: "Node") -> None:
        """Asks a node, unless one was asked a short time ago. A failure only means that nothing is learned."""
        if self.is_known or time.monotonic() < self._ask_at:
            return
        self._ask_at = time.monotonic() + _ASK_EVERY
        with suppress(grpc.RpcError):
            status = await unary(node.cluster.Status, StatusRequest(), timeout=_ASK_WITHIN)
            self.is_known = status.format >= _FORMAT
