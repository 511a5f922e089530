"""Operations that a node prepares and appends in one call.

The node makes their event anew for each attempt. So a retry is safe only if it gives the same event.
All other operations are prepared first, and their event is appended like any other.
"""
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from .v1.aggregates_pb2 import OperateRequest
from .v1.events_pb2 import AppendRequest

# Actions whose event depends on a list, or on the regions that exist.
_PLACED = ("insert", "delete", "move", "update", "spread")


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
            expectations=append.expectations,
            regions=append.regions,
            regions_deadline_ms=append.regions_deadline_ms,
            own_rights_only=append.own_rights_only,
            first_sent_ms_ago=append.first_sent_ms_ago,
            done=append.done if append.HasField("done") else None,
        )


def fit_one_call(operations: list[Mapping[str, Any]], options: Mapping[str, Any]) -> bool:
    # Another region may have another definition.
    return not options.get("retry_elsewhere") and all(
        isinstance(each, dict) and each.get("do") not in _PLACED and "at" not in each for each in operations
    )
