"""The keys that a class writes, and those that Pydantic reads. Aliases and computed fields make them differ."""
import dataclasses
from collections.abc import Mapping
from functools import lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin, get_type_hints

from ._event_types import is_event_class, is_model


class _Field(NamedTuple):
    hint: Any
    written: str
    read: list[str]


def readable(hint: Any, data: Any) -> Any:
    """Returns parsed JSON with the keys that the type `hint` reads.

    Follows fields, lists, dicts and optional values. It does not guess the member of a union.
    """
    if not isinstance(data, dict | list):
        return data
    origin = get_origin(hint)
    if origin is None and is_event_class(hint):
        return _instance(hint, data)
    inner = [each for each in get_args(hint) if each is not NoneType and each is not ...]
    if origin is Annotated or (origin in (Union, UnionType) and len(inner) == 1):
        return readable(inner[0], data)
    if isinstance(data, list) and len(inner) == 1:
        return [readable(inner[0], each) for each in data]
    if isinstance(data, dict) and origin in (dict, Mapping) and len(inner) == 2:
        return {key: readable(inner[1], each) for key, each in data.items()}
    return data


@lru_cache(maxsize=1024)
def hints(kind: Any) -> dict[str, Any]:
    """Returns the types of the fields of a dataclass."""
    try:
        return get_type_hints(kind, include_extras=True)
    except NameError:
        # Pydantic looks in more places, and reports the names that are really missing.
        return {each.name: each.type for each in dataclasses.fields(kind)}


def _instance(kind: Any, data: Any) -> Any:
    fields, unread = _fields(kind)
    if getattr(kind, "__pydantic_root_model__", False):
        return readable(fields[0].hint, data)
    if not isinstance(data, dict):
        return data
    data = dict(data)
    for hint, written, read in fields:
        key = next((each for each in read if each in data), None)
        if key is not None:
            data[key] = readable(hint, data[key])
        elif read and written in unread and written in data:
            data[read[0]] = readable(hint, data.pop(written))
    for key in _computed(kind) & unread:
        data.pop(key, None)
    return data


@lru_cache(maxsize=1024)
def _fields(kind: Any) -> tuple[list[_Field], set[str]]:
    """Returns the fields of a class, and the keys that it writes but no field reads."""
    if is_model(kind):
        # Forward references are not resolved before the first use of a model.
        kind.model_rebuild(raise_errors=False)
    infos = kind.model_fields if is_model(kind) else vars(kind).get("__pydantic_fields__")
    if infos is None:
        return [_Field(hint, name, [name]) for name, hint in hints(kind).items()], set()
    config = kind.model_config if is_model(kind) else getattr(kind, "__pydantic_config__", {})
    fields = []
    for name, info in infos.items():
        alias = config.get("validate_by_alias", True) and (info.validation_alias or info.alias) or name
        read = [each for each in getattr(alias, "choices", [alias]) if isinstance(each, str)]
        if config.get("populate_by_name") or config.get("validate_by_name"):
            read.append(name)
        fields.append(_Field(info.annotation, is_model(kind) and info.serialization_alias or name, read))
    written = {each.written for each in fields} | _computed(kind)
    return fields, written - {key for each in fields for key in each.read}


@lru_cache(maxsize=1024)
def _computed(kind: Any) -> set[str]:
    """Returns the keys of computed fields that a model would refuse, or keep as extra fields."""
    if not is_model(kind) or kind.model_config.get("extra") not in ("forbid", "allow"):
        return set()
    return {each.info.alias or name for name, each in kind.__pydantic_decorators__.computed_fields.items()}
