"""The one schema of a bounded shuffle: what its batches must share, and what its result keeps."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import zip_longest
from typing import Any, Final

import pyarrow as pa

from laminar.errors import SchemaError

POLARS_ENUM: Final = b"_PL_ENUM_VALUES2"
"""Field metadata with the categories of a polars Enum, to which the indices refer."""

_TYPE_KEYS: Final = {
    POLARS_ENUM: "the categories of its polars Enum",
    b"ARROW:extension:name": "its extension type",
    b"ARROW:extension:metadata": "the parameters of its extension type",
}
"""Field metadata that decides what the values mean, so that one batch's cannot stand for all."""


class FixedSchema:
    """The schema that all batches of an input must have, apart from descriptive metadata."""

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        found = (dict(_parameters(field)) for field in schema)
        self._parameters = {
            number: parameters for number, parameters in enumerate(found) if parameters
        }

    def check(self, schema: pa.Schema) -> None:
        """Raise :class:`~laminar.errors.SchemaError` if ``schema`` is another one."""
        if not self.matches(schema):
            raise _schema_error(self.schema, schema)

    def matches(self, schema: pa.Schema) -> bool:
        """Whether ``schema`` has the same types. Then it raises as :meth:`check_meaning` does."""
        if not schema.equals(self.schema):
            return False
        for number in self._parameters:
            self.check_meaning(number, schema.field(number))
        return True

    def check_meaning(self, number: int, field: pa.Field[Any]) -> None:
        """Raise ``SchemaError`` if metadata gives ``field`` another meaning than that column."""
        expected = self._parameters.get(number, {})
        for (path, key), value in _parameters(field) if expected else ():
            if expected.get((path, key), value) != value:
                raise SchemaError(
                    f"column {number + 1} {_column(field)} differs between batches in "
                    f"{_TYPE_KEYS[key]}; cast all batches of an input to one type"
                )


def _parameters(field: Any, path: str = "") -> Iterator[tuple[tuple[str, bytes], bytes]]:
    """What belongs to the type of ``field`` and is ignored by ``equals``, at any depth."""
    metadata = field.metadata or {}
    if isinstance(field.type, pa.ExtensionType):
        metadata[b"ARROW:extension:metadata"] = field.type.__arrow_ext_serialize__()
    yield from (((path, key), metadata[key]) for key in _TYPE_KEYS if key in metadata)
    inner = getattr(field.type, "storage_type", field.type)
    for index in range(inner.num_fields):
        yield from _parameters(inner.field(index), f"{path}.{index}")


def without_row_labels(schema: pa.Schema) -> pa.Schema:
    """Drop a pandas ``RangeIndex`` that has a meaning: pandas would put it on reordered rows."""
    metadata: Any = schema.metadata or {}
    try:
        pandas = json.loads(metadata[b"pandas"])
        (index,) = pandas["index_columns"]
        is_position = (index["name"], index["start"], index["step"]) == (None, 0, 1)
    except (KeyError, TypeError, ValueError):  # there is none, or the index is in columns
        return schema
    changed = metadata | {b"pandas": json.dumps(pandas | {"index_columns": []})}
    return schema if is_position else schema.with_metadata(changed)


def _schema_error(expected: pa.Schema, found: pa.Schema) -> SchemaError:
    """Name only the first difference: peers receive a truncated message."""
    pairs = enumerate(zip_longest(expected, found))
    number, old, new = next(
        (n, old, new) for n, (old, new) in pairs if old is None or new is None or old != new
    )
    return column_error(number, old, new, "cast all batches of an input to one schema")


def column_error(
    number: int, expected: pa.Field[Any] | None, found: pa.Field[Any] | None, remedy: str
) -> SchemaError:
    """The error for the column at position ``number``, which may be missing on either side."""
    return SchemaError(
        f"column {number + 1} differs between batches: expected {_column(expected)}, got "
        f"{_column(found)}; {remedy}"
    )


def _column(field: pa.Field[Any] | None) -> str:
    if field is None:
        return "no column"
    return f"({field.name}: {field.type}{'' if field.nullable else ' not null'})"
