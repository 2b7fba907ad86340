"""Derived columns, such as ``date(ts) as day``: their types and their values."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.io.hive import check_years
from laminar.io.nested import decoded_array
from laminar.io.output_options import ICEBERG, Derived
from laminar.io.schema import check_columns
from laminar.io.write import iceberg_transforms
from laminar.partition.gather import no_rows
from laminar.support.option_names import spell


def with_derived(schema: pa.Schema, columns: Sequence[Derived], where: str) -> pa.Schema:
    """Append the derived columns to the schema of the input ``where``.

    Raises :class:`~laminar.errors.InputError` for an unsuitable source or a name that is taken.
    """
    check_columns(schema, [column.source for column in columns], where)
    for column in columns:
        if column.name in schema.names:
            remedy = (
                f"use {spell('--partition-by')} {column.name} to keep its values, or choose "
                "another name"
            )
            if column.function.startswith(ICEBERG):  # the table's spec has chosen the name
                remedy = f"rename it, or omit it with {spell('--select')}"
            raise InputError(f"{column}: {where} already has this column; {remedy}")
        kind = _evaluate(column, no_rows(schema.field(column.source).type)).type
        schema = schema.append(pa.field(column.name, kind))
    return schema


def derive(batch: pa.RecordBatch, columns: Sequence[Derived], schema: pa.Schema) -> pa.RecordBatch:
    """The columns of ``schema``, computed if they are derived and taken from ``batch`` if not."""
    if not columns:
        return batch
    values = {column.name: _evaluate(column, batch.column(column.source)) for column in columns}
    arrays = [values[name] if name in values else batch.column(name) for name in schema.names]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _evaluate(column: Derived, source: Any) -> Any:
    source = decoded_array(source)
    if column.function.startswith(ICEBERG):
        try:
            return iceberg_transforms.evaluate(column.function, source)
        except pa.ArrowInvalid as error:
            transform = column.function.split(":")[1]
            raise InputError(
                f"cannot compute the Iceberg partition {transform} of column {column.source!r}: "
                f"{error}; filter out the rows with extreme values"
            ) from error
    takes_dates = column.function != "hour"
    if not (pa.types.is_timestamp(source.type) or (takes_dates and pa.types.is_date(source.type))):
        required = "a timestamp or a date" if takes_dates else "a timestamp"
        raise InputError(f"{column} requires {required}, but {column.source!r} is {source.type}")
    try:
        check_years(column.source, source)
        if column.function == "date":
            return source.cast(pa.date32())
        return pc.call_function(column.function, [source]).cast(pa.int32())
    except pa.ArrowInvalid as error:
        raise InputError(f"cannot compute {column}: {error}") from error
