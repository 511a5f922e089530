"""Writes the reference of the Python client with pdoc: python_client.py DIRECTORY. The client must be importable."""

import inspect
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pdoc

MODULES = ["anabranch", "anabranch.testing", "anabranch.asgi", "anabranch.eventsourcing"]


def show_as_called(owner: Any, method: Any) -> None:
    """pdoc describes the function inside a wrapper. It would show the blocking calls as `async`, and the reverse."""
    outer = getattr(owner.obj, method.name)
    is_async = inspect.iscoroutinefunction(outer) or inspect.isasyncgenfunction(outer)
    method.funcdef = "async def" if is_async else "def"
    method.decorators = [each for each in method.decorators if each != "@blocking"]
    if inspect.isasyncgenfunction(outer) and hasattr(outer, "__wrapped__"):
        item = method.signature.return_annotation.__args__[0]
        method.signature = method.signature.replace(return_annotation=AsyncIterator[item])  # type: ignore[valid-type]


def correct(owner: Any) -> None:
    # pdoc would show a field that is decoded at its first use as a method.
    for name in getattr(owner.obj, "__dataclass_fields__", ()):
        if inspect.ismethoddescriptor(vars(owner.obj).get(name)):
            delattr(owner.obj, name)
    for member in owner.members.values():
        # A private base class has no page, so its members are shown as those of the subclass.
        if member.taken_from[0].startswith("anabranch.") and member.taken_from[1].startswith("_"):
            member.taken_from = (owner.modulename, member.qualname)
        if member.kind == "function":
            show_as_called(owner, member)


def main() -> None:
    for module in MODULES:
        for owner in pdoc.doc.Module.from_name(module).classes:
            correct(owner)
    pdoc.render.configure(docformat="markdown", show_source=False)
    pdoc.pdoc(*MODULES, output_directory=Path(sys.argv[1]))


if __name__ == "__main__":
    main()
