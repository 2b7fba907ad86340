"""Runs a query on one partition at a time, in a DuckDB that is independent of the machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain
from typing import Any, Final, Self

import duckdb
import pyarrow as pa

from laminar.arrow.codec import empty_batch, size_of
from laminar.compute.map_sql.column_types import readable, restored
from laminar.compute.plan import QueryPlan
from laminar.errors import FunctionError, InputError
from laminar.io.read.where.sql import identifier, literal
from laminar.io.schema import conform, unpack_schema
from laminar.partition.gather import no_rows

BATCH_ROWS: Final = 16_384
"""DuckDB's default batches are so large that each is allocated from fresh pages."""

STORED_BATCH_ROWS: Final = 2048
"""For the result of a partition that does not fit in memory, whose rows may be wide."""

HELD_SHARE: Final = 3
"""Inputs stay Arrow tables up to a third of the memory; larger ones become tables that spill."""


class Database:
    """Reused for all partitions: opening one takes as long as a join of one partition."""

    def __init__(self, plan: QueryPlan, spill_dir: str = "") -> None:
        """Without a ``spill_dir``, a query that exceeds its memory fails."""
        self._plan = plan
        self._spill_dir = spill_dir
        self.connection = self.connect()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.close()

    def run(
        self, sql: str, inputs: Mapping[str, pa.RecordBatchReader], memory_bytes: int
    ) -> Iterator[Any]:
        """The result's batches in the planned types; at least one, which carries the schema."""
        with self._bound(sql, inputs, memory_bytes) as (relation, tables):
            reader = relation.to_arrow_reader(STORED_BATCH_ROWS if tables.stored else BATCH_ROWS)
            schema = unpack_schema(self._plan.schema) if self._plan.schema else None
            for batch in chain(reader, [empty_batch(reader.schema)]):
                if schema is None:
                    yield batch
                    continue
                parts = zip(batch.columns, schema.types, self._plan.origins, strict=True)
                columns = []
                for column, kind, origin in parts:
                    columns.append(restored(column, kind, tables.categories.get(origin)))
                yield pa.RecordBatch.from_arrays(columns, schema=schema)

    def schema(
        self, sql: str, inputs: Mapping[str, pa.Schema], memory_bytes: int
    ) -> pa.Schema | None:
        """The schema that DuckDB gives the result; None if the last statement is not a query."""
        empty = {
            name: pa.RecordBatchReader.from_batches(input_schema, [])
            for name, input_schema in inputs.items()
        }
        with self._bound(sql, empty, memory_bytes) as (relation, _):
            if relation is None:
                return None
            fields = relation.limit(0).to_arrow_table().schema
            return pa.schema(map(pa.Field.with_name, fields, relation.columns))

    def connect(self) -> Any:
        """Open another database with the same settings."""
        settings: Any = {
            "threads": 1,
            "python_enable_replacements": False,
            "temp_directory": self._spill_dir,
        }
        connection = duckdb.connect(config=settings)
        connection.execute(f"SET GLOBAL TimeZone = {literal(self._plan.time_zone)}")
        connection.execute("SET GLOBAL Calendar = 'gregorian'")  # the default follows the locale
        return connection

    @contextmanager
    def _bound(
        self, sql: str, inputs: Mapping[str, pa.RecordBatchReader], memory_bytes: int
    ) -> Iterator[tuple[Any, _Tables]]:
        statements = [statement.type.name for statement in self.connection.extract_statements(sql)]
        # Tables and settings that a script creates must not reach the next partition.
        opened = self.connection.cursor() if statements == ["SELECT"] else self.connect()
        with closing(opened) as connection:
            tables = _Tables(connection, memory_bytes, self._plan)
            try:
                for name, reader in inputs.items():
                    tables.add(name, reader)
                yield connection.sql(sql), tables
            except (duckdb.Error, OSError) as error:  # Arrow reports a failed stream as OSError
                if tables.error is not None:
                    raise tables.error from error
                first_line = str(error).partition("\n")[0]
                if "Out of Memory Error" not in first_line:
                    raise
                raise FunctionError(
                    f"the query needs more memory than the limit allows ({first_line}): raise "
                    "--memory-limit, or --partitions if no single key is the cause"
                ) from error


class _Tables:
    """The inputs of one partition. As tables, they can be scanned twice and have a known size."""

    def __init__(self, connection: Any, memory_bytes: int, plan: QueryPlan) -> None:
        self.stored = False
        self.error: InputError | None = None
        """Why an input was unreadable; DuckDB replaces the exception with its own."""
        self.categories: dict[tuple[str, int] | None, Any] = {}
        """The values of the ordered dictionaries that the result has, by origin."""
        self._connection = connection
        self._origins = set(filter(None, plan.origins))
        self._held_bytes_max = memory_bytes // HELD_SHARE
        self._limit(memory_bytes)

    def add(self, name: str, reader: pa.RecordBatchReader) -> None:
        exact = {index for source, index in self._origins if source == name}
        schema = readable(reader.schema)
        batches = self._converted(name, reader, schema, exact)
        held, size = [], 0
        for batch in batches:
            held.append(batch)
            size += size_of(batch)
            if size > self._held_bytes_max:
                self._store(name, schema, chain(_drained(held), batches))
                return
        self._held_bytes_max -= size
        self._limit(self._memory_bytes - size)
        self._connection.register(name, pa.Table.from_batches(held, schema))

    def _store(self, name: str, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self.stored, stream = True, f"rows of {name}"
        self._connection.register(stream, pa.RecordBatchReader.from_batches(schema, batches))
        self._connection.execute(
            f"CREATE TEMP TABLE {identifier(name)} AS FROM {identifier(stream)}"
        )
        self._connection.unregister(stream)

    def _limit(self, memory_bytes: int) -> None:
        self._memory_bytes = memory_bytes
        self._connection.execute(f"SET memory_limit = '{memory_bytes}B'")

    def _converted(
        self, name: str, reader: pa.RecordBatchReader, schema: pa.Schema, exact: set[int]
    ) -> Iterator[pa.RecordBatch]:
        ordered = [index for index in exact if getattr(schema.field(index).type, "ordered", False)]
        for index in ordered:
            self.categories[name, index] = no_rows(schema.field(index).type.value_type)
        for batch in reader:
            for index in ordered:
                column: Any = batch.column(index)
                values = pa.concat_arrays([self.categories[name, index], column.dictionary])
                self.categories[name, index] = values.unique()
            try:
                yield conform(batch, schema)
            except pa.ArrowInvalid as error:
                self.error = InputError(
                    f"input {name!r} has a value that DuckDB cannot hold ({error}): leave the "
                    "column out of the query, or use laminar.map_partitions"
                )
                raise self.error from error


def _drained(batches: list[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Yield the batches without keeping them alive."""
    while batches:
        yield batches.pop(0)
