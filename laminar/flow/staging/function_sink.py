"""The sink that calls a user's function with each commit."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field

import pyarrow as pa

from laminar.errors import ConfigError, InputError, OutputError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.io.schema import arranged, conform
from laminar.io.schema_union import common_schema


@dataclass(frozen=True, kw_only=True)
class FunctionSink(StagedSink):
    """See :func:`for_each_batch`."""

    function: Callable[[pa.Table, int], object]
    kind: str = "for_each_batch"
    _schemas: list[pa.Schema] = field(default_factory=list, init=False, compare=False, repr=False)

    def __str__(self) -> str:
        return f"the function {getattr(self.function, '__name__', 'of for_each_batch')}"

    def planned(self, *, resuming: bool) -> StagedSink:
        """There is no output to inspect."""
        return self

    def accept(self, schema: pa.Schema) -> None:
        """Refuse columns that cannot be in one table with this worker's earlier ones."""
        self._schemas[:] = [self._common([*self._schemas, schema])]

    def apply(self, commit: Commit) -> None:
        """Call the function with all rows."""
        chunks = list(commit.chunks())
        schema = self._common([chunk.schema for chunk in chunks])
        chunks = [conform(arranged(chunk, schema), schema) for chunk in chunks]
        self.function(pa.Table.from_batches(chunks, schema), commit.id)

    def _common(self, schemas: list[pa.Schema]) -> pa.Schema:
        named = [(f"batch {number}", schema) for number, schema in enumerate(schemas, 1)]
        try:
            return common_schema(named, union_by_name=True)
        except InputError as error:
            raise OutputError(f"the rows for {self} do not fit into one table: {error}") from None


def _is_plain_function(function: object) -> bool:
    """Calling a coroutine or generator function would run none of its code."""
    lazy = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return callable(function) and not any(is_lazy(function) for is_lazy in lazy)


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
