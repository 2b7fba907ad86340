"""Avro schemas, and the physical schema with which fastavro reads and writes their bytes.

fastavro converts logical types to Python objects, which lose units and range, and it chooses and
hides union branches by those objects. The physical schema has the same binary encoding, but leaves
it nothing to interpret:

- the fields of a record are named ``f0``, ``f1`` and so on;
- logical types and defaults are dropped; a string is ``bytes``, and an enum is its ``int`` index;
- a map is an array of records with the fields ``key`` and ``value``;
- in a union of several branches besides null, each is a record of one field, named by its index.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

import pyarrow as pa

_PRIMITIVES: Final[dict[str, Any]] = {
    "null": pa.null(),
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "string": pa.string(),
}
_TEMPORAL: Final[dict[tuple[str, str], Any]] = {
    ("int", "date"): pa.date32(),
    ("int", "time-millis"): pa.time32("ms"),
    ("long", "time-micros"): pa.time64("us"),
    ("long", "timestamp-millis"): pa.timestamp("ms", "UTC"),
    ("long", "timestamp-micros"): pa.timestamp("us", "UTC"),
    ("long", "timestamp-nanos"): pa.timestamp("ns", "UTC"),
    ("long", "local-timestamp-millis"): pa.timestamp("ms"),
    ("long", "local-timestamp-micros"): pa.timestamp("us"),
    ("long", "local-timestamp-nanos"): pa.timestamp("ns"),
}
_SIZED: Final[dict[tuple[int, str], Any]] = {
    (16, "uuid"): pa.uuid(),
    (12, "duration"): pa.month_day_nano_interval(),
}
DECIMAL_DIGITS_MAX: Final = 76


@dataclass(eq=False, repr=False)
class AvroType:
    """A node of a schema. Those of a recursive record form a cycle."""

    kind: str
    """The name of a primitive type, or record, enum, fixed, array, map or union."""
    arrow: Any = None
    """The Arrow type that has the same values, logical type included; None if it is nested."""
    children: list[AvroType] = field(default_factory=list)
    """The types of the fields, the branches, or the items."""
    names: Sequence[str] = ()
    """The names of the fields, or the symbols."""
    defaults: dict[str, Any] = field(default_factory=dict)
    """By field, as JSON. Registries accept mistyped ones, so they are checked only when used."""
    size: int = 0

    def __str__(self) -> str:
        if self.kind == "union":
            return " or ".join(map(str, self.children))
        plain = self.arrow is None or self.arrow == _PRIMITIVES.get(self.kind)
        return self.kind if plain or self.kind == "enum" else f"{self.kind} ({self.arrow})"

    @property
    def branches(self) -> dict[str, AvroType]:
        """The branches of a union other than null, by their names in the physical schema."""
        return {str(n): child for n, child in enumerate(self.children) if child.kind != "null"}

    @property
    def nullable(self) -> bool:
        """Whether null is a value of this type."""
        options = self.children if self.kind == "union" else [self]
        return any(option.kind == "null" for option in options)


def parse(text: str, named: dict[str, AvroType]) -> AvroType:
    """Parse a schema that may use and extend ``named``, by full name. Raises ``ValueError``."""
    try:
        return _parse(json.loads(text), "", named)
    except (LookupError, TypeError, AttributeError, ValueError, RecursionError) as error:
        raise ValueError(f"invalid Avro schema: {error!r}") from error


def _parse(schema: Any, namespace: str, named: dict[str, AvroType]) -> AvroType:
    if isinstance(schema, list):
        return AvroType("union", children=[_parse(branch, namespace, named) for branch in schema])
    if isinstance(schema, str):
        schema = {"type": schema}
    kind = schema["type"]
    if not isinstance(kind, str):
        return _parse(kind, namespace, named)
    if kind in _PRIMITIVES:
        return AvroType(kind, _logical(schema) or _PRIMITIVES[kind])
    if kind in ("array", "map"):
        items = schema["items" if kind == "array" else "values"]
        return AvroType(kind, children=[_parse(items, namespace, named)])
    if kind not in ("record", "error", "enum", "fixed"):
        return named.get(f"{namespace}.{kind}") or named[kind]
    name = schema["name"]
    if "." not in name:
        name = f"{schema.get('namespace', namespace) or ''}.{name}"
    node = named[name.removeprefix(".")] = AvroType("record" if kind == "error" else kind)
    if kind == "enum":
        node.arrow, node.names = pa.string(), list(schema["symbols"])
    elif kind == "fixed":
        node.size = int(schema["size"])
        node.arrow = _logical(schema) or pa.binary(node.size)
    else:
        fields = schema["fields"]
        node.names = [entry["name"] for entry in fields]
        node.defaults = {entry["name"]: entry["default"] for entry in fields if "default" in entry}
        inner_namespace = name.rpartition(".")[0]
        node.children = [_parse(entry["type"], inner_namespace, named) for entry in fields]
    return node


def _logical(schema: dict[str, Any]) -> Any:
    """None for an unknown or invalid logical type, which the specification says to ignore."""
    kind, logical = schema["type"], str(schema.get("logicalType"))
    if logical == "decimal" and kind in ("bytes", "fixed"):
        precision, scale = schema.get("precision"), schema.get("scale", 0)
        if type(precision) is not int or type(scale) is not int:
            return None
        precision = min(precision, DECIMAL_DIGITS_MAX)
        is_valid = precision > 0 and 0 <= scale <= precision
        return pa.decimal256(precision, scale) if is_valid else None
    if kind == "fixed":
        return _SIZED.get((int(schema["size"]), logical))
    return _TEMPORAL.get((kind, logical))


def physical_schema(root: AvroType) -> Any:
    """The physical schema, parsed by fastavro."""
    from fastavro import parse_schema

    return parse_schema(_physical(root, {}, count()))


def _physical(node: AvroType, defined: dict[AvroType, str], numbers: Iterator[int]) -> Any:
    def record(name: str, **fields: Any) -> Any:
        listed = [{"name": key, "type": field_type} for key, field_type in fields.items()]
        return {"type": "record", "name": name, "fields": listed}

    if node in defined:
        return defined[node]
    name = f"T{next(numbers)}"
    if node.kind in ("record", "fixed"):
        defined[node] = name
    children = [_physical(child, defined, numbers) for child in node.children]
    match node.kind:
        case "record":
            return record(name, **{f"f{n}": child for n, child in enumerate(children)})
        case "fixed":
            return {"type": "fixed", "name": name, "size": node.size}
        case "array":
            return {"type": "array", "items": children[0]}
        case "map":
            return {"type": "array", "items": record(name, key="bytes", value=children[0])}
        case "union":
            if len(node.branches) > 1:
                for branch in node.branches:
                    index = int(branch)
                    children[index] = record(f"{name}_{branch}", **{branch: children[index]})
            return children
    return {"string": "bytes", "enum": "int"}.get(node.kind, node.kind)
