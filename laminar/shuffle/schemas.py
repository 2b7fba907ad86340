"""Schemas that mean the same, and conversions to a declared schema. Pure.

Invariant: a conversion changes no value, or raises ``SchemaError`` with the column. The common
types and the casts are those of file inputs. Unlike there, nothing is filled in or parsed, and
only a declared schema turns a number or a time into one of another type.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import has_dictionaries
from laminar.arrow.fixed_schema import FixedSchema, column_error
from laminar.arrow.row_sizes import bounded_slices
from laminar.errors import SchemaError
from laminar.io.conversion.cast import cast
from laminar.io.conversion.exact import may_fit
from laminar.io.nested import (
    children,
    decoded_array,
    decoded_type,
    is_bytes,
    is_list,
    is_text,
    logical_children,
)
from laminar.io.schema_union import wider
from laminar.partition.equality import equal_values

DECODED_BYTES_MAX: Final = 16 << 20
"""Dictionary-encoded rows are converted in slices that have this size without the encoding."""


def common_schema(schemas: Sequence[pa.Schema]) -> pa.Schema:
    """The schema for rows of all ``schemas``, with the metadata of the first that has its types.

    Columns that have no common type keep the first one, for :meth:`TargetSchema.check` to refuse.
    """
    fields = list(schemas[0])
    for schema in schemas[1:]:
        for number, (ours, theirs) in enumerate(zip(fields, schema, strict=False)):
            if _fits(theirs.type, ours.type, False) or _fits(ours.type, theirs.type, False):
                kind: Any = wider(ours.type, theirs.type)
                field = theirs.with_name(ours.name) if pat.is_null(ours.type) else ours
                is_nullable = any(it.nullable or pat.is_null(it.type) for it in (ours, theirs))
                fields[number] = field.with_type(kind).with_nullable(is_nullable)
    # The metadata of pandas names types, to which it would convert the values.
    kinds = [field.type for field in fields]
    neutral = {key: it for key, it in (schemas[0].metadata or {}).items() if key != b"pandas"}
    metadata: Any = next((it.metadata for it in schemas if it.types == kinds), neutral or None)
    return pa.schema(fields, metadata)


def without_types(schema: pa.Schema, columns: int) -> pa.Schema:
    """``schema`` with the null type for the ``columns`` whose bits are set."""
    fields = (
        pa.field(field.name, pa.null()) if columns >> number & 1 else field
        for number, field in enumerate(schema)
    )
    return pa.schema(fields).with_metadata(schema.metadata) if columns else schema


class TargetSchema:
    """Converts batches to ``schema``: any whose values fit if it ``is_declared``, else its like."""

    def __init__(self, schema: pa.Schema, *, is_declared: bool) -> None:
        self.schema, self._is_declared = schema, is_declared
        self._fixed = FixedSchema(schema)

    def check(self, schema: pa.Schema) -> None:
        """Raise ``SchemaError`` if the types of ``schema`` alone rule out a conversion."""
        if self._fixed.matches(schema):
            return
        for number, position in enumerate(self.positions_in(schema)):
            self._check_field(number, schema.field(position))

    def positions_in(self, schema: pa.Schema) -> Sequence[int]:
        """Where ``schema`` has each column. Raises ``SchemaError`` if it has other columns."""
        names, found = self.schema.names, schema.names
        if names == found:
            return range(len(names))
        if self._is_declared and sorted(names) == sorted(set(found)) == sorted(found):
            return list(map(schema.get_field_index, names))
        pairs = enumerate(zip([*names, None], [*found, None], strict=False))
        number = next(number for number, (ours, theirs) in pairs if ours != theirs)
        fields = [[*each, None][number] for each in (self.schema, schema)]
        raise column_error(number, fields[0], fields[1], "give all rows the same columns")

    def _check_field(self, number: int, field: pa.Field[Any]) -> None:
        target = self.schema.field(number)
        if not _fits(field.type, target.type, self._is_declared):
            remedy = (
                "cast it to that of schema=" if self._is_declared else "cast it, or pass schema="
            )
            raise column_error(number, target, field, remedy)
        self._fixed.check_meaning(number, field)

    def convert(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """Yield the rows of ``batch`` in the schema, in at least one batch."""
        if self._fixed.matches(batch.schema):
            yield batch
            return
        batch = batch.select(list(self.positions_in(batch.schema)))
        may_grow = len(batch) and has_dictionaries(batch.schema)
        for rows in bounded_slices(batch, DECODED_BYTES_MAX, decoded=True) if may_grow else [batch]:
            columns = list(map(self._converted, range(len(self.schema)), rows.schema, rows.columns))
            yield pa.RecordBatch.from_arrays(columns, schema=self.schema)

    def _converted(self, number: int, field: pa.Field[Any], column: Any) -> Any:
        target = self.schema.field(number)
        try:
            if column.null_count == len(column) and field.type != target.type:
                column = pa.nulls(len(column), target.type)  # its type is only a library's guess
            else:
                self._check_field(number, field)
                _check_floats(column, target.type)
                column = cast(column, target.type)
            if column.null_count and not target.nullable:
                raise pa.ArrowInvalid("it has nulls")
        except pa.ArrowException as error:
            remedy = "correct it or the schema" if self._is_declared else "pass schema="
            raise SchemaError(
                f"column {target.name!r} cannot become {target.type}"
                f"{'' if target.nullable else ' not null'} without a change ({error}): {remedy}"
            ) from error
        return column


def _fits(source: Any, target: Any, converts_values: bool) -> bool:
    """Whether the types differ only in layout; or else in a way that the values decide."""
    if source == target or pat.is_null(source):
        return True
    is_ordered = [getattr(kind, "ordered", False) for kind in (source, target)]
    if (is_ordered[1] and not is_ordered[0]) or (any(is_ordered) and not converts_values):
        return False  # categories have an order that their values lack
    source, target = decoded_type(source), decoded_type(target)
    if ours := children(target):
        theirs = children(source)
        is_alike = source.id == target.id or (is_list(source) and is_list(target))
        return (is_alike and list(ours) == list(theirs)) and all(
            _fits(theirs[name].type, ours[name].type, converts_values)
            or (pat.is_null(ours[name].type) and not converts_values)
            for name in ours
        )
    if source == target or any(test(source) and test(target) for test in (is_text, is_bytes)):
        return True
    if not converts_values or pat.is_null(target):
        return False
    return wider(source, target) is not None or (may_fit(source, target) and not is_text(source))


def _check_floats(array: Any, kind: Any) -> None:
    """Files may have 0.1 as a 32-bit float, because it prints so. But that is another number."""
    array, kind = decoded_array(array), decoded_type(kind)
    if array.type == kind:
        return
    for child, field in zip(logical_children(array), children(kind).values(), strict=False):
        _check_floats(child, field.type)
    if pat.is_decimal(array.type) and pat.is_floating(kind):
        array = cast(array, pa.float64())
    may_round = pat.is_floating(array.type) or pat.is_integer(array.type)
    if may_round and pat.is_floating(kind):
        restored = array.cast(kind, safe=False).cast(array.type, safe=False)
        if not equal_values(restored, array).all():
            raise pa.ArrowInvalid("a value would be rounded")
