"""Reads an Avro schema as Apache Avro's Java library does in a registry, and makes fastavro's writer schema of it.

fastavro's own parser refuses schemas that registries hold: those with a comment, a forward reference, a wrong default
or an invalid logical type.
"""

import json
import re
from decimal import Decimal
from typing import Any, Final

from fastavro import parse_schema

from sinks.kafka.schema_registry.registry import ResolvedSchema, SchemaUnavailable

Type = dict[str, Any]
"""An Avro type other than a union, in its object form. A union is a list of them."""

NAMED: Final = frozenset({"record", "enum", "fixed"})
_PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
_CHILD_KEYS: Final = {"array": "items", "map": "values"}
_STRING_OR_COMMENT: Final = re.compile(r'("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/', re.DOTALL)


def read(resolved: ResolvedSchema) -> Any:
    """Return a schema as a graph, in which named types have full names and each reference is replaced by its type."""
    reader = _Reader()
    for reference in resolved.references.values():
        reader.define(_parse_json(str(reference.schema_str)), "")
    return reader.link(reader.define(_parse_json(str(resolved.schema.schema_str)), ""))


def _parse_json(text: str) -> Any:
    return json.loads(_STRING_OR_COMMENT.sub(r"\1", text), parse_float=Decimal, parse_constant=str)


class _Reader:
    """Reads schemas in two passes, because a name may be used before its definition."""

    def __init__(self) -> None:
        self._named_types: dict[str, Type] = {}
        self._linked_ids: set[int] = set()

    def define(self, schema: Any, namespace: str) -> Any:
        """Return a schema in object form, and remember its named types. A use of a name gets the type "reference"."""
        if isinstance(schema, list):
            return [self.define(branch, namespace) for branch in schema]
        node = dict(schema) if isinstance(schema, dict) else {"type": schema}
        if node["type"] == "error":
            node["type"] = "record"
        kind = node["type"]
        if not isinstance(kind, str):
            return self.define(kind, namespace)
        if kind in NAMED:
            declared_namespace = node.get("namespace")
            node["name"] = _full_name(node["name"], namespace if declared_namespace is None else declared_namespace)
            self._named_types[node["name"]] = node
            namespace = node["name"].rpartition(".")[0]
        if kind == "record":
            node["fields"] = [{**field, "type": self.define(field["type"], namespace)} for field in node["fields"]]
        elif kind in _CHILD_KEYS:
            node[_CHILD_KEYS[kind]] = self.define(node[_CHILD_KEYS[kind]], namespace)
        elif kind not in NAMED | _PRIMITIVES:
            return {"type": "reference", "name": _full_name(kind, namespace), "written": kind}
        return node

    def link(self, schema: Any) -> Any:
        """Return a defined schema with each reference replaced by its type."""
        if isinstance(schema, list):
            return [self.link(branch) for branch in schema]
        if schema["type"] == "reference" or schema["type"] in NAMED:
            name = schema["name"]
            schema = self._named_types.get(name) or self._named_types.get(schema["written"])
            if schema is None:
                raise SchemaUnavailable(f"the type {name} is neither in the schema nor among its references")
        if id(schema) not in self._linked_ids:
            self._linked_ids.add(id(schema))
            if schema["type"] == "record":
                for field in schema["fields"]:
                    field["type"] = self.link(field["type"])
            elif child := _CHILD_KEYS.get(schema["type"]):
                schema[child] = self.link(schema[child])
        return schema


def _full_name(name: str, namespace: str) -> str:
    return (name if "." in name else f"{namespace}.{name}").removeprefix(".")


def name_of(schema: Type) -> str:
    """Return the name of a type in a union: a named type's full name, or else such a word as `string` or `map`."""
    return str(schema["name"] if schema["type"] in NAMED else schema["type"])


def writer_name(schema: Type) -> str:
    """Return a type's name in `writer_schema`. The dotted prefix stops fastavro from adding an enclosing namespace."""
    return f"_.{schema['name']}" if schema["type"] in NAMED else str(schema["type"])


def writer_schema(root: Any) -> Any:
    """Return fastavro's parsed form of a graph from `read`, with only the attributes that decide the bytes."""
    defined_names = set()

    def simplify(schema: Any) -> Any:
        if isinstance(schema, list):
            return [simplify(branch) for branch in schema]
        kind = schema["type"]
        name = writer_name(schema)
        if kind in _CHILD_KEYS:
            return {"type": kind, _CHILD_KEYS[kind]: simplify(schema[_CHILD_KEYS[kind]])}
        if kind in _PRIMITIVES or name in defined_names:
            return name
        defined_names.add(name)
        if kind == "record":
            fields = [{"name": field["name"], "type": simplify(field["type"])} for field in schema["fields"]]
            return {"type": kind, "name": name, "fields": fields}
        if kind == "enum":
            # fastavro refuses non-ASCII symbols. Only a symbol's index is encoded, so the index serves as its name.
            return {"type": kind, "name": name, "symbols": [f"_{index}" for index in range(len(schema["symbols"]))]}
        return {"type": kind, "name": name, "size": schema["size"]}

    # fastavro keeps named types only if the root is a record, so wrap the schema in one. That adds no bytes.
    return parse_schema({"type": "record", "name": "root", "fields": [{"name": "value", "type": simplify(root)}]})
