"""Reads the splits of a plan as the rows that a job shuffles, derived columns included."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TypeVar

import pyarrow as pa

from laminar.batch.request.spec import JobSpec
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.plan import Layout, Split
from laminar.io.read.readers import Reader
from laminar.io.schema import physical_schema, selected, unpack_schema, without
from laminar.io.write.derived import derive
from laminar.support.task_clock import timed

T = TypeVar("T")


class SplitReader:
    """A file ``Reader`` that also computes derived columns, such as ``date(ts) as day``.

    ``columns`` defaults to the job's selected columns. Batches have the *physical* ``schema``, with
    the dictionaries and short decimals of ``layout``. ``scratch`` and ``long_records`` are passed
    to the ``Reader``.
    """

    def __init__(
        self,
        spec: JobSpec,
        layout: Layout,
        columns: Sequence[str] | None = None,
        scratch: Path | None = None,
        long_records: AbstractContextManager[object] = nullcontext(),  # noqa: B008 - stateless
    ) -> None:
        columns = columns or spec.reading.select
        logical_schema = unpack_schema(layout.schema)
        self.schema = physical_schema(
            selected(logical_schema, columns), layout.dictionary_columns, layout.decimal_columns
        )
        derived = spec.writing.derived
        self._derived = [column for column in derived if column.name in self.schema.names]
        source_schema = without(logical_schema, [column.name for column in derived])
        source_columns = spec.writing.sources(columns) if columns else columns
        self._reader = Reader(
            source_schema,
            physical_schema(source_schema, layout.dictionary_columns, layout.decimal_columns),
            layout.row_bytes,
            spec.budget(layout, len(logical_schema)),
            scratch,
            source_columns,
            spec.reading,
            long_records,
        )

    def read_ahead(self, splits: Sequence[Split]) -> ReadAhead:
        """Start to download remote ``splits``; pass the result to :meth:`batches` as ``ahead``."""
        return self._reader.read_ahead(splits)

    def batches(self, *splits: Split, ahead: ReadAhead | None = None) -> Iterator[pa.RecordBatch]:
        """Yield the rows of ``splits`` that match the job's filter; see :meth:`Reader.batches`."""
        for batch in timed("reading", self._reader.batches(*splits, ahead=ahead)):
            yield derive(batch, self._derived, self.schema)

    def first_batches(self, splits: Iterable[Split]) -> Iterator[tuple[Split, pa.RecordBatch]]:
        """Yield the first batch of each split that has one, as a sample."""
        for split in splits:
            if (batch := next(self.batches(split), None)) is not None:
                yield split, batch

    def close(self) -> None:
        """Close the file that is kept open between splits."""
        self._reader.close()


def evenly_spaced(items: Sequence[T], count_max: int) -> Sequence[T]:
    """At most ``count_max`` of ``items`` at equal distances, starting with the first."""
    step = max(1, math.ceil(len(items) / count_max))
    return items[::step]
