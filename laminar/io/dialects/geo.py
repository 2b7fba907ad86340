"""GeoParquet's ``geo`` metadata entry."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.nested import is_bytes, storage

KEY: Final = b"geo"

_DEFAULT_CRS: Final = "OGC:CRS84"


def describe(schema: pa.Schema, stated: Mapping[str, Any], notes: list[str]) -> Any:
    """The entry for ``schema``, from those that each file has ``stated``.

    Raises ``NotImplementedError`` if there is no geometry column.
    """
    columns = {}
    for field in schema:
        name, kind = field.name, storage(field.type)
        entries = {
            file: file_entry["columns"][name]
            for file, file_entry in stated.items()
            if name in file_entry["columns"]
        }
        if entries and (is_bytes(kind) or kind.num_fields):
            columns[name] = _column(name, entries, schema, notes)
    if not columns:
        raise NotImplementedError("the output has no geometry column")
    newest = max(stated.values(), key=lambda file_entry: file_entry.get("version", ""))
    primary = newest["primary_column"] if newest["primary_column"] in columns else min(columns)
    return newest | {"primary_column": primary, "columns": columns}


def for_any_rows(entry: bytes) -> bytes:
    """``entry`` without what it says about particular rows: their extent and geometry types."""
    try:
        parsed = json.loads(entry)
        for column in parsed["columns"].values():
            column.pop("bbox", None)
            column["geometry_types"] = []
    except (AttributeError, LookupError, TypeError, ValueError):
        return entry  # an application's own entry of that name
    return json.dumps(parsed).encode()


def _column(name: str, entries: Mapping[str, Any], schema: pa.Schema, notes: list[str]) -> Any:
    first_file, first = next(iter(entries.items()))
    merged = dict(first)
    for file, entry in entries.items():
        for key, value in _meaning(entry).items():
            if value != _meaning(first)[key]:
                raise InputError(
                    f"geometry column {name!r} has a different {key} in {file} than in "
                    f"{first_file}: convert the files to one, or process them separately"
                )
        for key in ("orientation", "covering", "geometry_types"):
            if entry.get(key) != first.get(key):
                merged.pop(key, None)
    # The list must be exact for each file, or empty for "unknown".
    if len(merged.get("geometry_types", ())) != 1:
        merged["geometry_types"] = []
    covering = merged.get("covering", {}).get("bbox", {})
    if any(path[0] not in schema.names for path in covering.values()):
        del merged["covering"]
    if merged.pop("bbox", None):
        notes.append(f"column {name!r}: the GeoParquet bbox of the input files is dropped")
    return merged


def _meaning(entry: Any) -> dict[str, Any]:
    """The properties that determine what the coordinates mean."""
    crs = entry.get("crs", _DEFAULT_CRS)
    if isinstance(crs, dict) and "id" in crs:  # the rest varies with the version of PROJ
        crs = f"{crs['id']['authority']}:{crs['id']['code']}"
    return {
        "CRS": _DEFAULT_CRS if crs == "EPSG:4326" else crs,  # longitude is always first
        "encoding": entry["encoding"],
        "edge interpolation": entry.get("edges", "planar"),
        "epoch": entry.get("epoch"),
    }
