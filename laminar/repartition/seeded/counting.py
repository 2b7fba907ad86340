"""Counts rows on a worker, where footers cannot tell: in text files, and after a filter."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

import anyio
import anyio.to_thread
import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.io.read.plan import Split, runs_of
from laminar.io.read.text.long_records import PROCESS_LOCK
from laminar.io.read.where.row_filter import columns_in
from laminar.io.schema import pack_schema, selected, unpack_schema
from laminar.repartition.protocol import Count, Counted, FromWorker, StartCounting

REPORT_INTERVAL_S: Final = 0.5


class RowCounter:
    """Counts with the reader of the shuffle, so both agree on what a row is."""

    def __init__(self, job: StartCounting, send: Callable[[FromWorker], None]) -> None:
        self._send = send
        self._spec = job.spec
        self._layout = job.layout
        schema = unpack_schema(job.layout.schema)
        columns = columns_in(job.spec.reading.where) or _cheapest_column(schema)
        if columns:
            self._spec = replace(job.spec, reading=replace(job.spec.reading, select=columns))
            self._layout = replace(job.layout, schema=pack_schema(selected(schema, columns)))
        self._limiter = anyio.CapacityLimiter(job.layout.readers)

    async def count(self, order: Count) -> None:
        """Count some splits in a thread, and answer. Raises ``InputError``."""
        rows = await anyio.to_thread.run_sync(
            self._rows_of, order.splits, limiter=self._limiter, abandon_on_cancel=True
        )
        self._send(Counted(order.pack, rows))

    async def report(self) -> None:
        """Show the coordinator that this worker is alive, until the task is cancelled."""
        while True:
            self._send(WorkerProgress("counting", 0, 0, 0, 0, 0, rss_bytes(), peak_rss_bytes()))
            await anyio.sleep(REPORT_INTERVAL_S)

    def _rows_of(self, splits: Sequence[Split]) -> int:
        reader = SplitReader(self._spec, self._layout, long_records=PROCESS_LOCK)
        rows = 0
        with closing(reader), closing(reader.read_ahead(splits)) as ahead:
            for run in runs_of(splits):
                rows += sum(map(len, reader.batches(*run, ahead=ahead)))
        return rows


def _cheapest_column(schema: pa.Schema) -> tuple[str, ...]:
    """A column that is cheap to read; none if no name is unique."""
    names = schema.names
    unique = [field for field in schema if field.name and names.count(field.name) == 1]
    unique.sort(key=lambda field: not pa.types.is_primitive(field.type))
    return tuple(field.name for field in unique[:1])
