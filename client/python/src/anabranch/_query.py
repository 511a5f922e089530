"""Tags, queries and the conditions of appends."""
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass

from .v1 import events_pb2

# A tag is a key of the metadata with this prefix. Its value is empty.
TAG_PREFIX = "$tag:"


@dataclass(frozen=True, kw_only=True)
class QueryItem:
    """Events that have one of `types` and all of `tags`. Without types, any type matches."""

    types: Sequence[str] = ()
    tags: Sequence[str] = ()

    def __post_init__(self) -> None:
        object.__setattr__(self, "types", texts("types", self.types))
        object.__setattr__(self, "tags", texts("tags", self.tags))


@dataclass(frozen=True)
class EventQuery:
    """Events that match one of `items`, in a stream, a category, or else all streams. Without items, all match."""

    items: Sequence[QueryItem] = ()
    _: KW_ONLY
    stream: str = ""
    category: str = ""

    def __post_init__(self) -> None:
        if not isinstance(self.items, list | tuple) or not all(isinstance(each, QueryItem) for each in self.items):
            raise TypeError(f"items must be a list of QueryItem, not {self.items!r}")
        if self.stream is None or self.category is None:
            raise TypeError("the stream or the category is None; leave it out to select all streams")
        if self.stream and self.category:
            raise ValueError("name a stream or a category, not both")
        object.__setattr__(self, "items", tuple(self.items))


@dataclass(frozen=True)
class Condition:
    """Condition of an append: no event matches `query`, except those that the cursor `after` covers."""

    query: EventQuery
    after: bytes | None = None
    """From a read with this query or a wider one, in any region."""
    strict: bool = False
    """True: the append is refused unless a home checks it for all regions."""

    def __post_init__(self) -> None:
        if not isinstance(self.query, EventQuery):
            raise TypeError(f"query must be an EventQuery, not {self.query!r}")
        if not isinstance(self.after, bytes | None):
            raise TypeError(f"after must be a cursor, not {self.after!r}")


def texts(name: str, value: Iterable[str]) -> tuple[str, ...]:
    """Checks a list of strings. A single string would count as a list of its letters, and a mapping as its keys."""
    if isinstance(value, Iterable) and not isinstance(value, str | Mapping):
        value = tuple(value)
        if all(isinstance(each, str) for each in value):
            return value
    raise TypeError(f"{name} must be a list of strings, not {value!r}")


def wire_query(query: EventQuery) -> events_pb2.Query:
    items = [{"types": each.types, "tags": each.tags} for each in query.items]
    return events_pb2.Query(items=items, stream=query.stream or None, category=query.category or None)


def wire_condition(condition: Condition) -> events_pb2.Expectation:
    if not isinstance(condition, Condition):
        raise TypeError(f"condition must be a Condition, not {condition!r}")
    wire = {"query": wire_query(condition.query), "after": condition.after, "strict": condition.strict}
    return events_pb2.Expectation(condition=wire)
