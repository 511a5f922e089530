"""The subscriptions that recent cursors came from. A savepoint records that, so that no other group begins there."""
import json
from collections import deque
from collections.abc import Iterable

# Proxies refuse large headers.
_BYTES_MAX = 4096
_recent: deque[tuple[bytes, bytes]] = deque(maxlen=1024)


def describe(stream: str, category: str, types: Iterable[str]) -> bytes:
    """Returns a selection as the server reads it."""
    return json.dumps({"stream": stream, "category": category, "types": list(types)}).encode()


def remember(cursor: bytes, selection: bytes) -> bytes:
    """Notes where a cursor came from, and returns it."""
    if len(selection) <= _BYTES_MAX:
        _recent.append((cursor, selection))
    return cursor


def metadata_for(cursor: bytes) -> list[tuple[str, bytes]]:
    """Returns the metadata to save a cursor with. Two subscriptions can have equal cursors, so identity decides."""
    return [("anabranch-selection-bin", selection) for known, selection in _recent.copy() if known is cursor]
