"""The checks that a typed event is read as it was written."""
import dataclasses
import json
import re
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

from . import _decoding, _json
from ._event_types import is_event_class, is_model

_REMEDY = "Correct the value or the class. To write without this check, give `event` a type and a dict"
# Only a number with 16 digits, or with 3 in its exponent, can change. A match within a string costs only time.
_LONG = re.compile(rb"[0-9](?:[0-9.]{15}|[eE][-+]?[0-9]{3,}(?![^\s,\]}]))")


def check(value: object, payload: bytes) -> None:
    """Raises `ValueError` unless the class of `value` reads `payload` as that value."""
    name = type(value).__name__
    try:
        read = _decoding.load(type(value), payload)
    except _decoding.NoPydantic:
        # A program that only writes dataclasses does not need Pydantic.
        return
    except Exception as error:
        raise ValueError(f"{name} could not read its own payload: {error}\n{_REMEDY}") from error
    for difference in _differences(name, value, read):
        raise ValueError(f"{difference}. {_REMEDY}")


def check_digits(value: object, payload: bytes) -> None:
    """Raises `ValueError` if `value`, which was read from `payload`, has one of its numbers in rounded form."""
    if not _LONG.search(payload):
        return
    written: list[str] = []
    json.loads(payload, parse_float=written.append, parse_int=written.append)
    inexact = [each for each in written if _json.is_inexact(each)]
    if not inexact:
        return
    # An integer may equal a float and still have every digit. The payload may also have the rounded number itself.
    kept = set(map(Decimal, inexact))
    unexplained = Counter(each for each in _numbers(value) if isinstance(each, float) or each not in kept)
    unexplained.subtract(float(each) for each in written if not _json.is_inexact(each))
    if any(unexplained[float(each)] > 0 for each in inexact):
        raise ValueError("a float would round one of its numbers; declare that field as `Decimal`, or call `json()`")


def _numbers(value: Any) -> Iterator[float]:
    if isinstance(value, int | float):
        yield value
    elif is_event_class(type(value)):
        yield from _numbers(_fields(value))
    elif isinstance(value, Mapping | list | tuple | set | frozenset | deque):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from _numbers(each)


def _differences(place: str, written: Any, read: Any) -> Iterator[str]:
    """Describes where two values differ. It shows no value, because a value may be secret."""
    is_same_class = type(written) is type(read)
    if is_same_class and is_event_class(type(written)):
        # `==` on the whole would skip some fields, and would count private attributes.
        fields = _fields(read)
        for name, each in _fields(written).items():
            yield from _differences(f"{place}.{name}", each, fields.get(name))
    elif isinstance(written, list | tuple) and isinstance(read, list | tuple) and len(written) == len(read):
        for index, each in enumerate(written):
            yield from _differences(f"{place}[{index}]", each, read[index])
    elif isinstance(written, Mapping) and isinstance(read, Mapping) and written.keys() == read.keys():
        for key, each in written.items():
            yield from _differences(f"{place}[{key!r}]", each, read[key])
    elif _is_equal(written, read):
        return
    elif is_same_class:
        yield f"{place} would be read with another value"
    else:
        yield f"{place} is of type {type(written).__name__}, and would be read as {type(read).__name__}"


def _fields(value: Any) -> dict[str, Any]:
    if is_model(type(value)):
        return {name: getattr(value, name) for name in type(value).model_fields} | (value.model_extra or {})
    return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}


def _is_equal(written: Any, read: Any) -> bool:
    if isinstance(written, float) and isinstance(read, Decimal):
        return Decimal(str(written)) == read
    # In the hour that a change of clocks repeats, a time equals no time of another zone.
    if isinstance(written, datetime) and isinstance(read, datetime) and written.isoformat() == read.isoformat():
        return True
    # A class without `__eq__` offers no way to compare.
    has_eq = any("__eq__" in vars(each) for each in type(written).__mro__[:-1])
    return bool(written == read) or (type(written) is type(read) and not has_eq)
