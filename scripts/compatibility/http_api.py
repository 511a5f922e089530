"""Prints one line for each promise of an old OpenAPI document that a new one breaks. Usage: http_api.py OLD NEW"""
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

METHODS = ("get", "put", "post", "delete", "patch")
# A request may come to allow more than these say, but not less.
BOUNDS = {"maximum": 1, "maxLength": 1, "maxItems": 1, "minimum": -1, "minLength": -1, "minItems": -1}

Node = dict[str, Any]


class Document:
    """The facts of a document: those that must stay, and the demands on requests, of which no new one may come."""

    def __init__(self, file: str) -> None:
        self.root: Node = yaml.safe_load(Path(file).read_text(encoding="utf-8"))
        self.offers: set[str] = set()
        self.demands: set[tuple[str, str]] = set()
        # An object in a request needs all fields of one of its forms.
        self.forms: dict[str, list[set[str]]] = {}
        self.bounds: dict[tuple[str, str], float] = {}
        for path, item in self.root["paths"].items():
            for method in set(METHODS) & set(item):
                self.add_operation(f"{method.upper()} {path}", item[method], item.get("parameters", []))

    def resolved(self, node: Node) -> Node:
        while "$ref" in node:
            target = self.root
            for key in node["$ref"].split("/")[1:]:
                target = target[key]
            node = target
        return node

    def add_operation(self, name: str, operation: Node, shared: list[Node]) -> None:
        self.offers |= {name, f"{name} is called {operation.get('operationId')}"}
        for parameter in map(self.resolved, shared + operation.get("parameters", [])):
            self.add_schema(f"{name} {parameter['in']} {parameter['name']}", parameter["schema"], is_request=True)
            if parameter.get("required"):
                self.demands.add((name, f"{parameter['in']} {parameter['name']}"))
        for media, body in self.resolved(operation.get("requestBody", {})).get("content", {}).items():
            self.add_schema(f"{name} {media} body", body["schema"], is_request=True)
        for code, response in operation["responses"].items():
            self.offers.add(f"{name} {code}")
            for media, body in self.resolved(response).get("content", {}).items():
                self.add_schema(f"{name} {code} {media} body", body["schema"], is_request=False)

    def forms_of(self, schema: Node) -> list[set[str]]:
        schema = self.resolved(schema)
        choices = [[part] for part in schema.get("allOf", [])] + [schema[key] for key in ("anyOf", "oneOf") if key in schema]
        forms = [set(schema.get("required", []))]
        for parts in choices:
            forms = [form | more for form in forms for part in parts for more in self.forms_of(part)]
        return forms

    def add_schema(self, place: str, schema: Node, *, is_request: bool, is_branch: bool = False) -> None:
        schema = self.resolved(schema)
        self.offers.add(place)
        for key in ("type", "enum", "const", "default"):
            values = schema.get(key, [])
            self.offers.update(f"{place} has the {key} {one}" for one in (values if isinstance(values, list) else [values]))
        if is_request:
            # The forms of a schema already cover its branches.
            if not is_branch:
                self.forms[place] = [form | more for form in self.forms.get(place, [set()]) for more in self.forms_of(schema)]
            self.bounds.update({(place, key): sign * schema[key] for key, sign in BOUNDS.items() if key in schema})
        else:
            self.offers.update(f"{place} always has {field}" for field in schema.get("required", []))
        parts = [(f"{place}.{name}", part) for name, part in schema.get("properties", {}).items()]
        parts += [(f"{place}[]", schema.get(key)) for key in ("items", "additionalProperties")]
        parts += [(place, part) for key in ("allOf", "anyOf", "oneOf") for part in schema.get(key, [])]
        for name, part in parts:
            if isinstance(part, dict):
                self.add_schema(name, part, is_request=is_request, is_branch=name == place)


def breaks(old: Document, new: Document) -> Iterator[str]:
    yield from (f"no longer true: {fact}" for fact in old.offers - new.offers)
    yield from (f"{place} now requires {field}" for place, field in new.demands - old.demands if place in old.offers)
    for place, forms in new.forms.items():
        for form in old.forms.get(place, []):
            missing = min((one - form for one in forms), key=len)
            yield from (f"{place} now requires {field}" for field in missing)
    for (place, key), bound in new.bounds.items():
        if place in old.offers and bound < old.bounds.get((place, key), float("inf")):
            yield f"{place} has a stricter {key}"


if __name__ == "__main__":
    for line in sorted(breaks(Document(sys.argv[1]), Document(sys.argv[2]))):
        print(f"HTTP: {line}")
