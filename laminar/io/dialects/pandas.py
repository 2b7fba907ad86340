"""The ``pandas`` metadata entry: which columns are the index, and the dtype of each column."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.io.nested import Field, is_text
from laminar.partition.gather import array_of

KEY: Final = b"pandas"

_NUMBER: Final = re.compile(r"(u?int|float)\d+", re.IGNORECASE)
_MASKED: Final = {"int": "Int", "uint": "UInt", "float": "Float"}


class RangeIndex(NamedTuple):
    """A named ``RangeIndex``. pandas stores only its bounds, which cannot follow moving rows."""

    name: Any
    column: str
    values: range

    def in_schema(self, schema: pa.Schema) -> pa.Schema:
        """``schema`` with the index as a last column."""
        stated = json.loads(schema.metadata[KEY])
        entry = {"name": self.name, "field_name": self.column, "metadata": None}
        stated["columns"].append(entry | {"pandas_type": "int64", "numpy_type": "int64"})
        stated["index_columns"] = [self.column]
        metadata = {**schema.metadata, KEY: json.dumps(stated).encode()}
        return schema.append(pa.field(self.column, pa.int64())).with_metadata(metadata)

    def in_batches(self, batches: Iterable[pa.RecordBatch], row: int) -> Iterator[pa.RecordBatch]:
        """``batches``, which start at ``row`` of the frame, with the index column."""
        for batch in batches:
            part = self.values[row : row + batch.num_rows]
            values = part.start + part.step * np.arange(len(part), dtype=np.int64)
            yield batch.append_column(self.column, array_of(values))
            row += batch.num_rows


def range_index(schema: pa.Schema) -> RangeIndex | None:
    """The named range that ``schema`` states. It is valid only if it is as long as the data."""
    try:
        stated = json.loads((schema.metadata or {})[KEY])
        (index,) = stated["index_columns"]
        name, values = index["name"], range(index["start"], index["stop"], index["step"])
    except (KeyError, TypeError, ValueError):  # no index, or one that is stored in columns
        return None
    if name is None or not isinstance(stated.get("columns"), list):
        return None
    return RangeIndex(name, "__index_level_0__" if str(name) in schema.names else str(name), values)


def describe(schema: pa.Schema, stated: Mapping[str, Any], notes: list[str]) -> Any:
    """The entry for ``schema``, from those that each file has ``stated``."""
    fields = {field.name: field for field in schema}
    entries: dict[str, Any] = {}
    indexes: dict[tuple[str, ...], str] = {}
    for file, file_entry in stated.items():
        for entry in file_entry["columns"]:
            entries.setdefault(entry.get("field_name", entry["name"]), entry)
        index = tuple(level for level in file_entry["index_columns"] if str(level) in fields)
        if index:
            indexes.setdefault(index, file)
        if any(isinstance(level, dict) for level in file_entry["index_columns"]):
            notes.append("pandas' RangeIndex is dropped: name the index to keep it with its rows")
    if len(indexes) > 1:
        (index, file), (second, second_file), *_ = indexes.items()
        raise InputError(
            f"the pandas index is {list(index)} in {file}, but {list(second)} in {second_file}: "
            "write all files with the same index, or with none"
        )
    first = next(iter(stated.values()))
    columns = [_entry(entry, fields[name]) for name, entry in entries.items() if name in fields]
    merged = first | {"index_columns": list(next(iter(indexes), ())), "columns": columns}
    attributes = first.get("attributes", {})
    if any(file_entry.get("attributes", {}) != attributes for file_entry in stated.values()):
        merged["attributes"] = {}
        notes.append("pandas' attrs differ between the inputs and are dropped")
    if fields.keys() - entries.keys():  # an added name may not parse as a label of that type
        merged["column_indexes"] = []
    return merged


def _entry(entry: Any, field: Field) -> Any:
    """A column's entry, corrected if the type has changed: pandas would cast to the stated one."""
    kind, dtype, logical = field.type, entry["numpy_type"], entry["pandas_type"]
    inferred = entry | {"pandas_type": "object", "numpy_type": "object", "metadata": None}
    if logical == "categorical":
        return entry
    if _NUMBER.fullmatch(dtype):
        if not (pa.types.is_integer(kind) or pa.types.is_floating(kind)):
            return entry if pa.types.is_null(kind) else inferred
        family = "float" if pa.types.is_floating(kind) else str(kind).rstrip("0123456789")
        prefix = _MASKED[family] if dtype[0].isupper() else family
        dtype = f"{prefix}{kind.bit_width}"
        return entry | {"pandas_type": dtype.lower(), "numpy_type": dtype}
    if dtype in ("str", "string", "string[pyarrow]"):
        return entry if is_text(kind) else inferred
    if dtype.endswith("[pyarrow]"):
        return entry if dtype == f"{kind}[pyarrow]" else inferred
    if logical == "datetimetz":
        is_same = getattr(kind, "tz", None) and f"[{kind.unit}" in dtype
        return entry if is_same and kind.tz == entry["metadata"]["timezone"] else inferred
    return inferred if dtype == "boolean" and not pa.types.is_boolean(kind) else entry
