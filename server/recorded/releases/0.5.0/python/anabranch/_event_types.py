"""The types of events that dataclasses and Pydantic models stand for."""
import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import UnionType
from typing import TypeVar, Union, get_args, get_origin
from ._query import texts
C = TypeVar('C', bound=type)
_DECLARED = '__anabranch_types__'

def event_type(name: str, *, formerly: Sequence[str]=()) -> Callable[[C], C]:
    pass

def is_event_class(kind: object) -> bool:
    pass

def is_model(kind: object) -> bool:
    pass

def types_of(kind: type) -> tuple[str, ...]:
    pass

def class_for(name: str, kinds: Iterable[object]) -> type | None:
    pass

def _classes_in(kinds: Iterable[object]) -> Iterator[type]:
    pass
