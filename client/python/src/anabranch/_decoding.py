"""Payloads as instances of dataclasses and Pydantic models."""
import dataclasses
import json
from decimal import Decimal
from functools import lru_cache
from typing import Any

from . import _json, _keys
from ._event_types import is_model


class NoPydantic(ImportError):
    """Pydantic is not installed."""


def load(kind: Any, payload: bytes) -> Any:
    """Returns an instance of a class of events. Raises `ValueError` if the payload does not fit."""
    payload = payload or b"{}"
    # Numbers that a float does not show as they were written. Pydantic's own parser would make floats of them.
    exact: list[Decimal] = []

    def number(text: str) -> float | Decimal:
        if repr(float(text)) == text:
            return float(text)
        exact.append(Decimal(text))
        return exact[-1]

    written = json.loads(payload, parse_float=number)
    data = _keys.readable(kind, written)
    if not is_model(kind):
        return _dataclass(kind, data)
    if exact and _has_decimals(kind):
        try:
            # A strict model takes a string for a time or a UUID only from Pydantic's own parser.
            return kind.model_validate(data, strict=False)
        except ValueError:
            # Some types, such as `JsonValue`, take a float but no `Decimal`.
            if any(Decimal(repr(float(each))) != each for each in exact):
                raise
    return kind.model_validate_json(payload if data == written else _json.dumps(data, allow_nan=True))


def _dataclass(kind: Any, data: Any) -> Any:
    value = _adapter(kind).validate_python(data)
    for each in dataclasses.fields(kind):
        # Pydantic would make a new value, such as another id, in place of the stored one.
        if not each.init and each.default_factory is not dataclasses.MISSING and each.name in data:
            object.__setattr__(value, each.name, _adapter(_keys.hints(kind)[each.name]).validate_python(data[each.name]))
    return value


@lru_cache(maxsize=1024)
def _has_decimals(model: Any) -> bool:
    def search(schema: object) -> bool:
        if isinstance(schema, dict):
            return schema.get("type") == "decimal" or any(map(search, schema.values()))
        return isinstance(schema, list | tuple) and any(map(search, schema))

    return search(dict(model.__pydantic_core_schema__))


@lru_cache(maxsize=1024)
def _adapter(kind: Any) -> Any:
    try:
        from pydantic import TypeAdapter
    except ImportError:
        raise NoPydantic("decoding a dataclass needs Pydantic 2: pip install 'pydantic>=2'") from None
    return TypeAdapter(kind)
