"""The sink that calls a user's function with each commit."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa

from laminar.errors import ConfigError, InputError, OutputError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.operators.grouping import with_column
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.io.schema import arranged, conform
from laminar.io.schema_union import common_schema

_log = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True)
class FunctionSink(StagedSink):
    """See :func:`for_each_batch`."""

    function: Callable[[pa.Table, int], object]
    kind: str = "for_each_batch"

    def __str__(self) -> str:
        return f"the function {getattr(self.function, '__name__', 'of for_each_batch')}"

    def planned(self, *, resuming: bool) -> StagedSink:
        """There is no output to inspect."""
        return self

    def accept(self, schema: pa.Schema, earlier: Sequence[pa.Schema]) -> None:
        """Refuse columns that cannot be in one table with this worker's earlier ones."""
        try:
            _common([*earlier, schema])
        except InputError as error:
            raise OutputError(f"the rows for {self} do not fit into one table: {error}") from None

    def apply(self, commit: Commit) -> None:
        """Call the function with all rows."""
        chunks = list(commit.chunks())
        # Workers may disagree. A failure would repeat in every run, whatever the user corrects.
        for name in _conflicting_columns(chunks):
            _log.warning("%s gets column %r as text, because its types differ", self, name)
            chunks = [_with_text(chunk, name) for chunk in chunks]
        schema = _common([chunk.schema for chunk in chunks])
        chunks = [conform(arranged(chunk, schema), schema) for chunk in chunks]
        self.function(pa.Table.from_batches(chunks, schema), commit.id)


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


def for_each_batch(function: Callable[[pa.Table, int], object]) -> Sink:
    """Call ``function(rows, batch_id)`` with the rows of completed checkpoints, in order.

    ``rows`` is a ``pyarrow.Table`` with the rows of all workers, for one or more whole checkpoints.
    ``batch_id`` increases with each call. After a recovery, the function may get the last id again,
    and then with the same rows. For exactly-once output, it must store the id atomically with the
    rows, and skip a call whose id is not greater than the stored one.

    The function runs in a thread of one worker, and may block. If it raises, the job fails.
    """
    if not _is_plain_function(function):
        raise ConfigError(
            f"for_each_batch takes a plain function(rows, batch_id), got {function!r}"
        )
    return FunctionSink(function=function)
