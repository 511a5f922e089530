"""The types of events that dataclasses and Pydantic models stand for."""
import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import UnionType
from typing import TypeVar, Union, get_args, get_origin

from ._query import texts

C = TypeVar("C", bound=type)
_DECLARED = "__anabranch_types__"


def event_type(name: str, *, formerly: Sequence[str] = ()) -> Callable[[C], C]:
    """Declares the type that a class of events is written as, and the former types that it also reads.

    A subclass does not inherit them.
    """
    if not isinstance(name, str) or not name:
        raise TypeError(f'event_type needs a name, as in @event_type("Sold"), not {name!r}')
    names = (name, *texts("formerly", formerly))

    def declare(kind: C) -> C:
        if not is_event_class(kind):
            raise TypeError(f"{kind!r} is not a dataclass or a Pydantic model; put @event_type above @dataclass")
        setattr(kind, _DECLARED, names)
        return kind

    return declare


def is_event_class(kind: object) -> bool:
    return is_model(kind) or isinstance(kind, type) and dataclasses.is_dataclass(kind)


def is_model(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def types_of(kind: type) -> tuple[str, ...]:
    """Returns the types that a class reads. It writes the first one."""
    return vars(kind).get(_DECLARED, (kind.__name__,))


def class_for(name: str, kinds: Iterable[object]) -> type | None:
    """Returns the class that reads a type, among classes and unions of them."""
    found = list(dict.fromkeys(each for each in _classes_in(kinds) if name in types_of(each)))
    if len(found) > 1:
        raise TypeError(f"{found[0]} and {found[1]} both read the type {name}; pass only one, or use @event_type")
    return found[0] if found else None


def _classes_in(kinds: Iterable[object]) -> Iterator[type]:
    for kind in kinds:
        if get_origin(kind) in (Union, UnionType):
            yield from _classes_in(get_args(kind))
        elif isinstance(kind, type) and is_event_class(kind):
            yield kind
        else:
            raise TypeError(f"{kind!r} is not a dataclass, a Pydantic model, or a union of those")
