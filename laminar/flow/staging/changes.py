"""Rows as changes of keys: which change of a key wins. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError, OutputError
from laminar.flow.operators.grouping import Flags, Ints, last_rows
from laminar.io.conversion.exact import is_number
from laminar.io.nested import storage
from laminar.io.schema import check_columns
from laminar.partition.gather import gather, gather_rows
from laminar.partition.partitioner import key_names


@dataclass(frozen=True, slots=True)
class ChangeColumns:
    """The arguments ``key``, ``version`` and ``deleted`` of a sink."""

    key: tuple[str, ...]
    version: str | None
    deleted: str | None

    @classmethod
    def of(
        cls, key: str | Sequence[str] | None, version: str | None, deleted: str | None
    ) -> ChangeColumns | None:
        """Validate the arguments. None without a key."""
        if key is None:
            if version is not None or deleted is not None:
                raise ConfigError("version and deleted apply to the rows of a key: pass key too")
            return None
        changes = cls(key_names([key] if isinstance(key, str) else key), version, deleted)
        if len(set(names := changes.names)) < len(names):
            raise ConfigError(f"key, version and deleted must name different columns, got {names}")
        return changes

    @property
    def required(self) -> list[str]:
        """The columns that every change needs a value of."""
        return [*self.key, *([] if self.version is None else [self.version])]

    @property
    def names(self) -> list[str]:
        """All columns that the arguments name."""
        return [*self.required, *([] if self.deleted is None else [self.deleted])]

    def check(self, schema: pa.Schema, target: object) -> None:
        """Raise unless rows of ``schema`` are such changes."""
        stream = f"the stream to {target}"
        check_columns(schema, self.names, stream)
        for name in self.names:
            kind = storage(schema.field(name).type)
            if name == self.version:
                wanted, is_valid = "a number, a date or a timestamp", is_version(kind)
            elif name == self.deleted:
                wanted, is_valid = "a boolean", pa.types.is_boolean(kind)
            else:
                wanted, is_valid = "a key that is not nested", not pa.types.is_nested(kind)
            if not (is_valid or pa.types.is_null(kind)):
                raise OutputError(f"column {name!r} of {stream} is {kind}: cast it to {wanted}")

    def missing_values(self, rows: pa.RecordBatch) -> Iterator[tuple[str, Flags]]:
        """The required columns that are null or NaN in some rows, with those rows."""
        for name in self.required:
            values: Any = rows[name]
            if values.null_count or pa.types.is_floating(values.type):
                is_missing = values.is_null(nan_is_null=True).to_numpy(zero_copy_only=False)
                if is_missing.any():
                    yield name, is_missing

    def latest(self, rows: pa.RecordBatch, *, by_key: bool = False) -> pa.RecordBatch:
        """The change of each key with the greatest version, and among equals the last one.

        ``by_key`` orders them by the first key column, in which an index changes fastest.
        """
        order = self.order(rows)
        keys = rows.select(list(self.key))
        last = last_rows(keys if order is None else gather_rows(keys, order), self.key)
        last = last if order is None else order[last]
        if by_key and _is_sortable(keys.schema.types[0]):
            order = _sorting(gather(keys.column(0), last))
            return gather_rows(rows, last if order is None else last[order])
        return rows if len(last) == len(rows) else gather_rows(rows, np.sort(last))

    def order(self, rows: pa.RecordBatch) -> Ints | None:
        """The positions of the rows by version, and then by arrival; None if they are in order."""
        return None if self.version is None else _sorting(rows[self.version])

    def deletions(self, rows: pa.RecordBatch) -> Flags:
        """Which rows delete their key. A null does not."""
        if self.deleted is None:
            return np.zeros(len(rows), np.bool_)
        flags: Any = rows[self.deleted].cast(pa.bool_())
        return np.asarray(flags.fill_null(False), np.bool_)


def _sorting(values: Any) -> Ints | None:
    """The indices of a stable sort, or None if the values are sorted."""
    if not pc.less(values[1:], values[:-1]).true_count:
        return None
    return np.asarray(pc.sort_indices(values), np.int64)


def _is_sortable(kind: pa.DataType) -> bool:
    return is_version(kind) or kind in (pa.string(), pa.large_string())


def is_version(kind: pa.DataType) -> bool:
    """Whether every target orders such values as Arrow does. Text has collations."""
    is_time = pa.types.is_date(kind) or pa.types.is_timestamp(kind)
    return is_time or (is_number(kind) and kind != pa.float16())


def check_years(values: Any) -> None:
    """Raise ``ValueError`` for a date or timestamp that Arrow or a table's log cannot print."""
    if pa.types.is_date(values.type) or pa.types.is_timestamp(values.type):
        for bound in pc.min_max(values).values():
            if bound.is_valid and not re.match(r"(?!0000)\d{4}-", bound.cast(pa.string()).as_py()):
                raise ValueError("the year is not between 1 and 9999: check the column's unit")


def stored_columns(
    schema: pa.Schema, changes: ChangeColumns | None, table: Sequence[str] = ()
) -> pa.Schema:
    """The columns to write: all but ``deleted``, unless the ``table`` has that column."""
    check_columns(schema, schema.names, "the stream")
    omitted = changes.deleted if changes and changes.deleted not in table else None
    return pa.schema([field for field in schema if field.name != omitted])


def check_typed(schema: pa.Schema, target: object) -> None:
    """Refuse to create a table with a column whose type is unknown."""
    for field in schema:
        if pa.types.is_null(field.type):
            raise OutputError(
                f"cannot create {target}, because column {field.name!r} has only nulls and so no "
                "type: cast it, or create the table first"
            )
