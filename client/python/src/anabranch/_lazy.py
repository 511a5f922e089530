"""Dataclasses that decode some of their fields on first use.

Such an instance is of the dataclass itself, so it compares, prints, copies and pickles like any other.
It keeps bytes instead of a message, because a message would keep the node's whole answer in memory.
"""
import dataclasses
from collections.abc import Callable
from typing import Any


class _Stored:
    __slots__ = ("__dict__", "__weakref__", "_encoded")


_values = vars(_Stored)["__dict__"]
_set_values = _values.__set__
_set_encoded = vars(_Stored)["_encoded"].__set__


class Lazy(_Stored):
    """Base of such a dataclass."""

    __slots__ = ()

    @property
    def __dict__(self) -> dict[str, Any]:  # type: ignore[override]
        """All fields. `vars` and some serialisers read them here."""
        values = _values.__get__(self)
        if hasattr(self, "_encoded"):
            fields = dataclasses.fields(self)  # type: ignore[arg-type]
            values = {each.name: getattr(self, each.name) for each in fields} | values
            _set_values(self, values)
        return values

    def __getstate__(self) -> dict[str, Any]:
        return vars(self)


class _Field:
    """Field that an instance does not have yet. Once it does, Python no longer asks this object."""

    def __init__(self, name: str, decode: Callable[[bytes], object], default: object) -> None:
        self._name = name
        self._decode = decode
        self._default = default

    def __get__(self, instance: Any, owner: type | None = None) -> object:
        if hasattr(instance, "_encoded"):
            return _values.__get__(instance).setdefault(self._name, self._decode(instance._encoded))
        if self._default is dataclasses.MISSING:
            raise AttributeError(self._name)
        return self._default


def defer(kind: Any, **decoders: Callable[[bytes], object]) -> None:
    """Names the fields of a dataclass that `make` leaves out, and the function that decodes each."""
    for each in dataclasses.fields(kind):
        if each.name in decoders:
            setattr(kind, each.name, _Field(each.name, decoders[each.name], each.default))


def make(kind: Any, values: dict[str, object], encoded: bytes) -> Any:
    instance = object.__new__(kind)
    _set_values(instance, values)
    _set_encoded(instance, encoded)
    return instance
