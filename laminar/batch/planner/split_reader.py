"""Reads the splits of a plan as the rows that a job shuffles, derived columns included."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import pyarrow as pa

from laminar.batch.request.spec import JobSpec
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.plan import Layout, Split
from laminar.io.read.readers import Reader
from laminar.io.schema import physical_schema, selected, unpack_schema, without
from laminar.io.write.derived import derive
from laminar.support.task_clock import timed


class SplitReader:
    """Reads ``columns``, by default the selected ones, in the physical schema."""

    def __init__(
        self,
        spec: JobSpec,
        layout: Layout,
        columns: Sequence[str] | None = None,
        scratch: Path | None = None,
        long_records: AbstractContextManager[object] = nullcontext(),  # noqa: B008 - stateless
    ) -> None:
        columns = columns or spec.reading.select
        logical = unpack_schema(layout.schema)
        self.schema = physical_schema(
            selected(logical, columns), layout.dictionary_columns, layout.decimal_columns
        )
        self._derived = [one for one in spec.writing.derived if one.name in self.schema.names]
        stored = without(logical, [one.name for one in spec.writing.derived])
        self._reader = Reader(
            stored,
            physical_schema(stored, layout.dictionary_columns, layout.decimal_columns),
            layout.row_bytes,
            spec.budget(layout, len(logical)),
            scratch,
            columns and spec.writing.sources(columns),
            spec.reading,
            long_records,
        )

    def read_ahead(self, splits: Sequence[Split]) -> ReadAhead:
        """See :meth:`Reader.read_ahead`."""
        return self._reader.read_ahead(splits)

    def batches(self, *splits: Split, ahead: ReadAhead | None = None) -> Iterator[pa.RecordBatch]:
        """See :meth:`Reader.batches`."""
        for batch in timed("reading", self._reader.batches(*splits, ahead=ahead)):
            yield derive(batch, self._derived, self.schema)

    def close(self) -> None:
        """Close the file that is kept open between splits."""
        self._reader.close()
