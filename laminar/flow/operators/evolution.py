"""State whose columns change, as when a resumed job reads one more field.

Invariant: a stored row keeps its values, and is null in the columns that were added after it. A
column never changes its type, and text keeps the layout in which it was first stored.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.errors import SchemaError
from laminar.flow.operators.grouping import Ints, plain
from laminar.io.schema import arranged, without
from laminar.partition.gather import gather
from laminar.state.keyed_state import KeyedState, is_interchangeable

RANKED: Final = "#ranked"
"""The state column of a ranking: the list of each key's best rows."""

_log = logging.getLogger(__name__)


class Layout:
    """The columns in which buffered rows are emitted: those of the latest input."""

    def __init__(self) -> None:
        self.schema = pa.schema([])
        self._known = pa.schema([])
        """Every column that a stored row may have."""

    def restore(self, schema: pa.Schema) -> None:
        """Note the columns of restored rows."""
        self._known = merged(self._known, schema)
        self.schema = pa.schema(map(self._known.field, schema.names))

    def adopt(self, schema: pa.Schema) -> None:
        """Note the columns of an input batch. Raises if one has changed its type."""
        if schema == self.schema:
            return
        if len(set(schema.names)) < len(schema):
            raise SchemaError(f"duplicate column names: {', '.join(schema.names)}")
        added = without(schema, self._known.names).names
        if added and len(self._known):
            _log.warning("the input has new columns, null in earlier rows: %s", ", ".join(added))
        self._known = merged(self._known, schema)
        if set(schema.names) != set(self.schema.names):
            self.schema = pa.schema(map(self._known.field, schema.names))

    def arrange(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """``rows`` with the current columns."""
        return conformed(rows, self.schema)


class EvolvingState(KeyedState):
    """Keyed state of a built-in operator. Each worker adds new columns when it first sees them."""

    def widen(self, schema: pa.Schema) -> None:
        """Add the columns of ``schema`` that are missing, also inside lists of rows."""
        if not len(self.schema):
            self.expect(schema)
        else:
            self.reshape(merged(self.schema, schema))

    def drop_except(self, names: Collection[str]) -> None:
        """Drop the value columns that are not in ``names``."""
        kept = [field for field in self.schema if field.name in (*self.by, *names)]
        self.reshape(pa.schema(kept))

    def reshape(self, schema: pa.Schema) -> None:
        """Rewrite all rows with the columns ``schema``."""
        if schema != self.schema:
            rows, self.schema = conformed(plain(self.rows()), schema), pa.schema([])
            self._clear()
            self.put(rows)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """All rows, in small batches."""
        return (plain(self._rows(slots)) for _, slots in self._table.live_blocks() if len(slots))

    def add(self, rows: pa.RecordBatch) -> Ints:
        """Add those of these rows whose distinct keys are missing; returns their positions."""
        if not rows.num_rows:
            return np.zeros(0, np.int64)
        self.expect(rows.schema)
        columns, count = self._columns(rows, len(self.schema)), len(self.by)
        hashes, slots = self._find(columns[:count])
        absent = np.flatnonzero(slots < 0)
        if len(absent):
            new = [gather(column, absent) for column in columns]
            self._table.set(self._add(hashes[absent], new[:count]), new[count:])
        return absent

    def clear(self) -> None:
        """Delete all rows."""
        self._clear()

    def load(self, rows: pa.RecordBatch) -> None:
        """Add restored rows, which may lack columns."""
        self.widen(rows.schema)
        self.put(conformed(rows, self.schema))

    _load = load


def merged(stored: pa.Schema, given: pa.Schema) -> pa.Schema:
    """The columns of both. Raises :class:`~laminar.errors.SchemaError` if their types differ."""
    fields = {field.name: field for field in stored}
    for field in given:
        known = fields.setdefault(field.name, field)
        if is_interchangeable(known.type, field.type):
            continue
        if field.name != RANKED:
            raise SchemaError(
                f"column {field.name!r} is {known.type} in the state, and {field.type} here: "
                "cast it in a map() first"
            )
        fields[field.name] = with_rows(known, merged(rows_of(known), rows_of(field)))
    return pa.schema(fields.values())


def conformed(rows: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """``rows`` with the columns ``schema``; missing ones are null."""
    rows = arranged(rows, schema)
    if rows.schema == schema:
        return rows
    for index, field in enumerate(schema):
        values: Any = rows.column(index)
        if values.type == field.type:
            continue
        if field.name == RANKED:
            items = conformed(pa.RecordBatch.from_struct_array(values.values), rows_of(field))
            values = pa.LargeListArray.from_arrays(values.offsets, items.to_struct_array())
        rows = rows.set_column(index, field.name, values.cast(field.type))
    return rows


def rows_of(field: pa.Field[Any]) -> pa.Schema:
    """The columns of the rows in a list of rows."""
    return pa.schema(list(field.type.value_type))


def with_rows(field: pa.Field[Any], schema: pa.Schema) -> pa.Field[Any]:
    """The inverse of :func:`rows_of`."""
    return field.with_type(pa.large_list(pa.struct(schema)))
