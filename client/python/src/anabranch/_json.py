"""Values as JSON."""
import dataclasses
import datetime
import json
import re
import secrets
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from ._event_types import is_event_class


def is_inexact(number: str) -> bool:
    """Returns true if a float would print as another value. That is not so for 0.1, 1e3 or 50.00."""
    printed = repr(float(number))
    return printed != number and Decimal(printed) != Decimal(number)


def _fraction(number: str) -> float | Decimal:
    # A float keeps 15 digits, unless an exponent takes them out of its range.
    if len(number) <= 16 and "e" not in number and "E" not in number:
        return float(number)
    return Decimal(number) if is_inexact(number) else float(number)


# `json.loads` would make a decoder for each call.
_DECODER = json.JSONDecoder(parse_float=_fraction)


def loads(payload: bytes) -> Any:
    """Parses JSON. A number that a float would change becomes a `Decimal`."""
    return _DECODER.decode(payload.decode(json.detect_encoding(payload), "surrogatepass"))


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
