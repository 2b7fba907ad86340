"""Gives all batches of one partition's result the same schema, before they are written."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from laminar.arrow.buffer.table_spill import TableSpill
from laminar.arrow.codec import size_of
from laminar.batch.output.results import TaskFiles, describe_columns
from laminar.compute.results.agreement import schema_remedy
from laminar.compute.results.result_type import (
    ResultType,
    TypeConflictError,
    has_null_type,
    retyped,
    with_common_metadata,
)
from laminar.errors import FunctionError, SpillError
from laminar.io.schema import pack_schema


class TypeSettler:
    """Holds back the first batches while a column has had no value, since its type may be a guess.

    After ``held_bytes_max``, only Arrow's null type still counts as a guess, and further batches
    wait in ``spill_dir``. ``known`` is the schema of the whole job, if that is known.
    """

    def __init__(
        self, partition: int, held_bytes_max: int, spill_dir: Path, known: pa.Schema | None
    ) -> None:
        self._partition = partition
        self._held_bytes_max = held_bytes_max
        self._spill_dir = spill_dir
        self._known = known
        self._type = ResultType(pa.schema([]))
        self._empty: list[pa.RecordBatch] = []
        """The last batch without rows, which has the schema if no batch has rows."""

    def settled(
        self, batches: Iterator[pa.RecordBatch], *, may_differ: bool
    ) -> Iterator[pa.RecordBatch]:
        """The batches in their common schema. Raises ``FunctionError`` if there is none."""
        observed = self._observed(batches)
        if may_differ:
            yield from self._first_batches(observed)
        schema = self._type.schema
        for batch in observed:
            schema = schema or self._type.schema
            if schema is not self._type.schema and schema.types != self._type.schema.types:
                raise self._conflict(schema, batch.schema)
            yield retyped(batch, schema)
        if not self._type.schema:
            yield from self._empty

    def describe(self, flush: Callable[[], TaskFiles]) -> TaskFiles:
        """The written files, with what the driver needs to compare their type with the others."""
        returned = pack_schema(self._type.schema)
        return replace(flush(), returned=returned, valueless=self._type.valueless_numbers)

    def _observed(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            if batch.num_rows and (batch.num_columns or self._type.schema):
                self._observe(batch)
                yield batch
            elif batch.num_columns:
                self._empty = [batch]

    def _observe(self, batch: pa.RecordBatch) -> None:
        if not self._type.schema:
            if self._known is None:
                self._type = ResultType.of(batch)
                return
            self._type = ResultType(with_common_metadata(self._known, batch.schema, self._known))
        if self._type.valueless or not batch.schema.equals(self._type.schema):
            try:
                self._type = self._type.common(ResultType.of(batch))
            except TypeConflictError:
                raise self._conflict(self._type.schema, batch.schema) from None

    def _first_batches(self, observed: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Take batches until the types are certain, and then yield those."""
        held: list[pa.RecordBatch] = []
        held_bytes = 0
        later: Iterator[pa.RecordBatch] = iter(())
        for batch in observed:
            held.append(batch)
            held_bytes += size_of(batch)
            if not self._type.valueless:
                break
            if held_bytes > self._held_bytes_max:
                if has_null_type(self._type.schema):
                    later = self._spilled_until_typed(observed)
                break
        held.reverse()
        while held:
            yield retyped(held.pop(), self._type.schema)
        for batch in later:
            yield retyped(batch, self._type.schema)

    def _spilled_until_typed(self, observed: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Take the batches at once. The iterator that is returned reads them back."""
        try:
            with closing(TableSpill(self._spill_dir)) as spill:
                for batch in observed:
                    spill.append(iter([batch]))
                    if not has_null_type(self._type.schema):
                        break
                if not spill.size_bytes:
                    return iter(())
                mapped, tables = spill.read()
        except OSError as error:
            raise SpillError(
                f"cannot spill to {self._spill_dir}: {error.strerror or error}; the result waits "
                "there while a column has only nulls, so give each column a type"
            ) from error

        def read_back() -> Iterator[pa.RecordBatch]:
            for table in tables:
                yield from table.to_batches()
                mapped.release()

        return read_back()

    def _conflict(self, first: pa.Schema, later: pa.Schema) -> FunctionError:
        columns = describe_columns(first), describe_columns(later)
        return FunctionError(
            f"the result of partition {self._partition} has different schemas: "
            f"first {', '.join(columns[0])}, then {', '.join(columns[1])}; "
            f"always return the same columns and types ({schema_remedy(*columns)})"
        )
