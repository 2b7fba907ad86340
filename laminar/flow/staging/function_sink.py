"""The sink that calls a user's function with each commit."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, InputError, OutputError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.operators.grouping import with_column
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.io.schema import arranged, conform, without
from laminar.io.schema_union import common_schema
from laminar.support.redaction import redacted_repr


@redacted_repr
@dataclass(frozen=True, kw_only=True)
class FunctionSink(StagedSink):
    """See :func:`for_each_batch`."""

    function: Callable[[pa.Table, int], object]
    text_columns: tuple[str, ...] = ()
    kind: str = "for_each_batch"

    def __str__(self) -> str:
        return f"the function {getattr(self.function, '__name__', 'of for_each_batch')}"

    def planned(self, *, resuming: bool) -> StagedSink:
        """There is no output to inspect."""
        return self

    def accept(self, schema: pa.Schema, earlier: Sequence[pa.Schema]) -> None:
        """Refuse columns that cannot be in one table with this worker's earlier ones."""
        try:
            _common([without(columns, self.text_columns) for columns in (*earlier, schema)])
        except InputError as error:
            raise OutputError(f"the rows for {self} do not fit into one table: {error}") from None

    def apply(self, commit: Commit) -> int:
        """Call the function with all rows."""
        chunks = list(commit.chunks())
        for name in self.text_columns:
            chunks = [_with_text(chunk, name) for chunk in chunks]
        # Workers may disagree. The rows are in a checkpoint, so a cast in the job comes too late.
        if names := list(_conflicting_columns(chunks)):
            raise OutputError(
                f"the rows for {self} do not fit into one table, because the types of column "
                f"{names[0]!r} differ: pass text_columns={[*self.text_columns, *names]} to "
                "for_each_batch, and run the job again"
            )
        schema = _common([chunk.schema for chunk in chunks])
        chunks = [conform(arranged(chunk, schema), schema) for chunk in chunks]
        self.function(pa.Table.from_batches(chunks, schema), commit.id)
        return sum(map(len, chunks))


def _common(schemas: Sequence[pa.Schema]) -> pa.Schema:
    named = [(f"batch {number}", schema) for number, schema in enumerate(schemas, 1)]
    return common_schema(named, union_by_name=True)


def _conflicting_columns(chunks: Sequence[pa.RecordBatch]) -> Iterator[str]:
    if all(chunk.schema == chunks[0].schema for chunk in chunks):
        return
    for name in dict.fromkeys(name for chunk in chunks for name in chunk.schema.names):
        columns = [chunk.select([name]) for chunk in chunks if name in chunk.schema.names]
        try:
            schema = _common([column.schema for column in columns])
            for column in columns:
                conform(column, schema)
        except (InputError, pa.ArrowException):
            yield name


def _with_text(rows: pa.RecordBatch, name: str) -> pa.RecordBatch:
    if name not in rows.schema.names:
        return rows
    texts = [None if value is None else str(value) for value in rows[name].to_pylist()]
    return with_column(rows, name, pa.array(texts, pa.large_string()))


def _is_plain_function(function: object) -> bool:
    """Calling a coroutine or generator function would run none of its code."""
    lazy = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    if not callable(function):
        return False
    return not any(is_lazy(function) or is_lazy(type(function).__call__) for is_lazy in lazy)


@checks_arguments()
def for_each_batch(
    function: Callable[[pa.Table, int], object], *, text_columns: str | Sequence[str] = ()
) -> Sink:
    """Call ``function(rows, batch_id)`` with the rows of completed checkpoints, in order.

    ``rows`` is a ``pyarrow.Table`` with the rows of all workers, for one or more whole checkpoints.
    ``batch_id`` increases with each call. After a recovery, the function may get the last id again,
    and then with the same rows. For exactly-once output, it must store the id atomically with the
    rows, and skip a call whose id is not greater than the stored one.

    The function runs in a thread of one worker, and may block. If it raises, the job fails.
    The job also fails if the batches of a call have no common type for a column, unless it is one
    of the ``text_columns``, whose values the function gets as text.
    """
    if not _is_plain_function(function):
        raise ConfigError(
            f"for_each_batch takes a plain function(rows, batch_id), got {function!r}"
        )
    names = [text_columns] if isinstance(text_columns, str) else text_columns
    return FunctionSink(function=function, text_columns=tuple(names))
