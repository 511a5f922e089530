"""Writes the reference of a .proto file: its services, messages and enums, with their comments."""

import functools
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from grpc_tools import protoc
from markup import cell, prose, table

PROTO = Path(__file__).resolve().parents[2] / "proto"
PACKAGE = ".anabranch.v1."
# The place of a comment is a list of field numbers from descriptor.proto, and of indexes.
Place = tuple[int, ...]
SYNTAX: Place = (12,)


def children(parent: Any, place: Place, field: str) -> Iterator[tuple[Any, Place]]:
    number = parent.DESCRIPTOR.fields_by_name[field].number
    for nth, child in enumerate(getattr(parent, field)):
        yield child, (*place, number, nth)


def types(parent: Any, place: Place = (), prefix: str = "") -> Iterator[tuple[str, Any, Place]]:
    """Yields the messages and enums in a file or a message, with their names in the package."""
    for message, inner in children(parent, place, "nested_type" if place else "message_type"):
        yield prefix + message.name, message, inner
        yield from types(message, inner, f"{prefix}{message.name}.")
    for enum, inner in children(parent, place, "enum_type"):
        yield prefix + enum.name, enum, inner


@functools.cache
def files() -> dict[str, Any]:
    with tempfile.NamedTemporaryFile() as out:
        flags = [f"--proto_path={PROTO}", "--include_source_info", f"--descriptor_set_out={out.name}"]
        if protoc.main(["protoc", *flags, *map(str, PROTO.glob("anabranch/v1/*.proto"))]) != 0:
            raise SystemExit("cannot compile the .proto files")
        return {Path(file.name).name: file for file in FileDescriptorSet.FromString(out.read()).file}


@functools.cache
def declarations() -> dict[str, tuple[str, Any]]:
    """Returns the file and the descriptor of each type."""
    return {PACKAGE + name: (file, kind) for file in files() for name, kind, _ in types(files()[file])}


def is_map(kind: Any) -> bool:
    return getattr(kind.options, "map_entry", False)


def link(type_name: str, is_stream: bool = False) -> str:
    name = type_name.removeprefix(PACKAGE)
    return "stream " * is_stream + f"[{name}]({declarations()[type_name][0]}.md#{name.replace('.', '').lower()})"


def type_of(field: Any) -> str:
    if field.type_name and is_map(entry := declarations()[field.type_name][1]):
        return "map from {} to {}".format(*map(type_of, entry.field))
    label = "repeated " if field.label == field.LABEL_REPEATED else "optional " * field.proto3_optional
    scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    return label + (link(field.type_name) if field.type_name else scalar)


def page(name: str) -> str:
    file = files()[name]
    comments = {
        tuple(each.path): "\n".join([*each.leading_detached_comments, each.leading_comments, each.trailing_comments])
        for each in file.source_code_info.location
    }
    parts = [f"# {name}", prose(comments[SYNTAX]), f"This page is generated from [{name}]({name})."]
    for service, place in children(file, (), "service"):
        parts += [f"## Service {service.name}", prose(comments[place])]
        for call, inner in children(service, place, "method"):
            request = link(call.input_type, call.client_streaming)
            response = link(call.output_type, call.server_streaming)
            parts += [f"### Call {call.name}", f"Takes {request}. Returns {response}.", prose(comments[inner])]
    parts.append("## Messages and enums")
    for title, kind, place in types(file):
        if is_map(kind):
            continue
        parts += [f"### {title}", prose(comments[place])]
        if hasattr(kind, "value"):
            values = children(kind, place, "value")
            rows = [[f"`{value.name}`", str(value.number), cell(comments[inner])] for value, inner in values]
            parts.append(table(["value", "number", "meaning"], rows))
            continue
        fields = children(kind, place, "field")
        rows = [[f"`{each.name}`", str(each.number), type_of(each), cell(comments[inner])] for each, inner in fields]
        parts.append(table(["field", "number", "type", "meaning"], rows))
        for nth, (choice, inner) in enumerate(children(kind, place, "oneof_decl")):
            members = [each for each in kind.field if each.HasField("oneof_index") and each.oneof_index == nth]
            if not members[0].proto3_optional:
                names = ", ".join(f"`{each.name}`" for each in members)
                parts.append(f"The oneof `{choice.name}` holds at most one of {names}. {cell(comments[inner])}")
    return "\n\n".join(filter(None, parts)) + "\n"
