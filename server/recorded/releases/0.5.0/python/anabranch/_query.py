"""Tags, queries and the conditions of appends."""
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from .v1 import events_pb2
TAG_PREFIX = '$tag:'

@dataclass(frozen=True, kw_only=True)
class QueryItem:
    """Events that have one of `types` and all of `tags`. Without types, any type matches."""
    types: Sequence[str] = ()
    tags: Sequence[str] = ()

    def __post_init__(self) -> None:
        pass

@dataclass(frozen=True)
class EventQuery:
    """Events that match one of `items`, in a stream, a category, or else all streams. Without items, all match."""
    items: Sequence[QueryItem] = ()
    _: KW_ONLY
    stream: str = ''
    category: str = ''

    def __post_init__(self) -> None:
        pass

@dataclass(frozen=True)
class Condition:
    """Condition of an append: no event matches `query`, except those that the cursor `after` covers."""
    query: EventQuery
    after: bytes | None = None
    'From a read with this query or a wider one, in any region.'
    strict: bool = False
    'True: the append is refused unless a home checks it for all regions.'

    def __post_init__(self) -> None:
        pass

def texts(name: str, value: Iterable[str]) -> tuple[str, ...]:
    pass

def wire_query(query: EventQuery) -> events_pb2.Query:
    pass

def wire_condition(condition: Condition) -> events_pb2.Expectation:
    pass
