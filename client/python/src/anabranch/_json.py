"""Payloads as JSON, and as instances of dataclasses and Pydantic models."""
import dataclasses
import datetime
import json
import re
import secrets
from collections.abc import Iterator
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import UnionType
from typing import Any, Union, get_args, get_origin
from uuid import UUID


def is_event_class(kind: object) -> bool:
    return isinstance(kind, type) and (dataclasses.is_dataclass(kind) or hasattr(kind, "model_validate_json"))


def dumps(data: object, *, allow_nan: bool = False) -> str:
    """Returns compact JSON. A `Decimal` becomes a number with all its digits."""
    # `json` can write such a number only as a string, whose quotes are then removed.
    mark = ""

    def plain(value: Any) -> object:
        nonlocal mark
        if isinstance(value, Decimal):
            if not value.is_finite():
                raise ValueError(f"JSON has no number {value}")
            mark = mark or secrets.token_hex(16)
            return f"{mark}{value}"
        return _plain(value)

    text = json.dumps(data, separators=(",", ":"), allow_nan=allow_nan, default=plain)
    return re.sub(f'"{mark}([^"]*)"', r"\1", text) if mark else text


def _plain(value: Any) -> object:
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if not is_event_class(type(value)):
        raise TypeError(f"a {type(value).__name__} cannot be written as JSON")
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    return value.model_dump(mode="json", by_alias=True)


def classes_in(*kinds: object) -> Iterator[type]:
    """Yields classes of events, and the members of unions."""
    for kind in kinds:
        if get_origin(kind) in (Union, UnionType):
            yield from classes_in(*get_args(kind))
        elif isinstance(kind, type) and is_event_class(kind):
            yield kind
        else:
            raise TypeError(f"{kind!r} is not a dataclass, a Pydantic model, or a union of those")


def load(kind: Any, payload: bytes) -> Any:
    """Returns an instance of a class of events. Raises `ValueError` if the payload does not fit."""
    if not hasattr(kind, "model_validate_json"):
        # Pydantic's own parser would round a number before it makes a `Decimal` of it.
        return _adapter(kind).validate_python(json.loads(payload or b"{}", parse_float=_number))
    return kind.model_validate_json(payload or b"{}")


def _number(text: str) -> float | Decimal:
    """Returns a float if that keeps every digit, so that a field without a type gets back what was written."""
    return float(text) if repr(float(text)) == text else Decimal(text)


@lru_cache(maxsize=1024)
def _adapter(kind: Any) -> Any:
    try:
        from pydantic import TypeAdapter
    except ImportError:
        raise ImportError("decoding a dataclass needs Pydantic 2: pip install 'pydantic>=2'") from None
    return TypeAdapter(kind)
