"""Makes DataFusion's allocator release the Parquet data that scans have finished with.

DataFusion reads each column chunk in a thread of a pool, and frees it in another. Its allocator,
mimalloc, notices that only at every hundredth allocation of the reading thread, so each of these
threads keeps up to a hundred column chunks. DataFusion exposes neither the allocator nor the pool.
The workaround is to scan a tiny file with 101 columns, which causes enough allocations.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

COLUMNS: Final = 101
CHUNK_BYTES: Final = 1024
"""The size of the value in each column. mimalloc counts only allocations that are larger."""
SCANS: Final = 8
"""The scans per release. Each scan reaches one reading thread, and the threads take turns."""


class ScanMemory:
    """Releases the column chunks that mimalloc retains, by scanning a file in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._scan: tuple[Any, Any] | None = None

    def release(self) -> None:
        """Make the reading threads collect their freed memory. This method is not thread-safe."""
        if self._scan is None:
            self._scan = _plan_wide_scan(self._folder / "columns.parquet")
        context, plan = self._scan
        for _ in range(SCANS):
            list(context.execute(plan, 0))


def _plan_wide_scan(path: Path) -> tuple[Any, Any]:
    """Write a file with one row of many columns. Returns a session, and a plan to scan the file."""
    from datafusion import SessionConfig, SessionContext

    # pa.array would import pandas.
    data = pa.py_buffer(bytes(CHUNK_BYTES))
    column = pa.Array.from_buffers(pa.binary(CHUNK_BYTES), 1, [None, data])
    names = [str(number) for number in range(COLUMNS)]
    table = pa.Table.from_arrays([column] * COLUMNS, names)
    pq.write_table(table, path, compression="none", use_dictionary=False, write_statistics=False)
    # With work stealing, a plan can run only once.
    settings = {"datafusion.execution.enable_file_stream_work_stealing": "false"}
    context = SessionContext(SessionConfig(settings))
    return context, context.read_parquet(str(path)).execution_plan()
