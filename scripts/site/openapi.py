"""Writes the reference of the HTTP API from its OpenAPI file: the routes, and the schemas of their bodies."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from markup import cell, table

Node = dict[str, Any]
# All other keywords of a schema are shown as they are.
STRUCTURE = {"$ref", "type", "items", "oneOf", "properties", "required", "additionalProperties", "description"}


def type_of(schema: Node) -> str:
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        kind = f"[{name}](#{name.lower()})"
    elif "oneOf" in schema:
        kind = " or ".join(map(type_of, schema["oneOf"]))
    elif "items" in schema:
        kind = f"array of {type_of(schema['items'])}"
    elif isinstance(schema.get("additionalProperties"), dict):
        kind = f"map to {type_of(schema['additionalProperties'])}"
    else:
        names = schema.get("type", "any JSON")
        kind = names if isinstance(names, str) else " or ".join(names)
    facts = [f"{key} `{json.dumps(value)}`" for key, value in schema.items() if key not in STRUCTURE]
    return f"{kind} ({', '.join(facts)})" if facts else kind


def meaning(node: Node) -> str:
    return cell(node.get("description", ""))


def fields(schema: Node, prefix: str = "") -> Iterator[list[str]]:
    """Yields a row for each field, also for those of inner objects that have no name."""
    if "items" in schema:
        yield from fields(schema["items"], prefix.removesuffix(".") + "[].")
    if isinstance(schema.get("additionalProperties"), dict):
        yield from fields(schema["additionalProperties"], f"{prefix}KEY.")
    for name, field in schema.get("properties", {}).items():
        required = ", required" * (name in schema.get("required", []))
        yield [f"`{prefix}{name}`{required}", type_of(field), meaning(field)]
        yield from fields(field, f"{prefix}{name}.")


def fields_table(schema: Node) -> str:
    return table(["field", "type", "meaning"], list(fields(schema)))


def body(node: Node) -> str:
    content = node.get("content", {})
    return ", ".join(f"{type_of(each.get('schema', {}))} as `{media}`" for media, each in content.items())


def parameter(node: Node) -> list[str]:
    name = f"`{node['name']}`" + ", required" * node.get("required", False)
    return [name, node["in"], body(node) or type_of(node["schema"]), meaning(node)]


def operation(api: Node, shared: list[Node], call: Node) -> Iterator[str]:
    def resolve(node: Node) -> Node:
        if "$ref" not in node:
            return node
        section, name = node["$ref"].split("/")[-2:]
        return api["components"][section][name] | node

    yield f"{cell(call['summary'])}. {meaning(call)}"
    parameters = map(resolve, shared + call.get("parameters", []))
    yield table(["parameter", "in", "type", "meaning"], list(map(parameter, parameters)))
    request = resolve(call.get("requestBody", {}))
    if request:
        yield f"The request's body is {body(request)}. {meaning(request)}"
        yield from (fields_table(each["schema"]) for each in request["content"].values())
    answers = {status: resolve(answer) for status, answer in call["responses"].items()}
    rows = [[status, body(each), meaning(each)] for status, each in answers.items()]
    yield table(["status", "body", "meaning"], rows)
    for answer in answers.values():
        yield from (fields_table(each.get("schema", {})) for each in answer.get("content", {}).values())


def page(file: Path) -> str:
    api = yaml.safe_load(file.read_text())
    parts = ["# HTTP routes and schemas", meaning(api["info"])]
    parts += [f"This page is generated from [{file.name}]({file.name}).", "## Routes"]
    for path, calls in api["paths"].items():
        shared = calls.pop("parameters", [])
        for method, call in calls.items():
            parts += [f"### {method.upper()} {path}", *operation(api, shared, call)]
    parts.append("## Schemas")
    for name, schema in api["components"]["schemas"].items():
        parts += [f"### {name}", meaning(schema), f"Type: {type_of(schema)}.", fields_table(schema)]
    return "\n\n".join(filter(None, parts)) + "\n"
