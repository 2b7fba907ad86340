"""A worker's part in numbering the rows of a random shuffle."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import anyio
import anyio.to_thread

from laminar.batch.planner.row_count import count_rows
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.repartition.protocol import Count, Counted, FromWorker, StartCounting

REPORT_INTERVAL_S: Final = 0.5


class RowCounter:
    """Counts the splits that the coordinator assigns, in as many threads as may read."""

    def __init__(self, job: StartCounting, send: Callable[[FromWorker], None]) -> None:
        self._send = send
        self._rows_of = partial(count_rows, job.spec, job.layout)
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
