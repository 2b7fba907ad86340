"""The parts of a Delta schema that its conversion to Arrow loses."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa

from laminar.io.dialects import logical_types
from laminar.io.dialects.metadata import LENGTH_MAX
from laminar.io.nested import Field, FieldPath, map_fields, tag, with_tag

DECLARED_TYPE: Final = "__CHAR_VARCHAR_TYPE_STRING"
_VARCHAR: Final = re.compile(r"(?:var)?char\((\d+)\)")


def arrow_schema(schema: Any) -> pa.Schema:
    """A ``deltalake.Schema`` in Arrow, with its variants and length limits marked."""
    variants = {
        path for path, kind, _ in members(json.loads(schema.to_json())) if kind == "variant"
    }

    def mark(path: FieldPath, field: Field) -> Field:
        if path[:-1] in variants and field.name == "metadata":
            return with_tag(field, logical_types.KEY, logical_types.VARIANT_V1)
        limit = _VARCHAR.fullmatch((tag(field, DECLARED_TYPE.encode()) or b"").decode())
        return with_tag(field, LENGTH_MAX, limit[1].encode()) if limit else field

    return map_fields(pa.schema(schema.to_arrow()), mark)


def members(kind: Any, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Any, Any]]:
    """The path, type and metadata of everything within a JSON type."""
    if isinstance(kind, str):
        return
    parts = [(field["name"], field["type"], field["metadata"]) for field in kind.get("fields", ())]
    parts += [(key.removesuffix("Type"), kind[key], {}) for key in kind if key.endswith("Type")]
    for name, child, metadata in parts:
        yield (*path, name), child, metadata
        yield from members(child, (*path, name))
