"""Makes DataFusion's allocator release the Parquet data that scans have finished with.

DataFusion reads each column chunk in a thread of a pool, and frees it in another. Its allocator,
mimalloc, notices that only at every hundredth allocation of the reading thread, so each of these
threads keeps up to a hundred column chunks. DataFusion exposes neither the allocator nor the pool.
What it can be made to do is read a file with more than a hundred columns.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

COLUMNS: Final = 101
CHUNK_BYTES: Final = 1024
"""mimalloc counts only larger allocations."""
SCANS: Final = 8
"""Each reaches one thread, and the threads take turns."""


class ScanMemory:
    """Its file is in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._scan: tuple[Any, Any] | None = None

    def release(self) -> None:
        """Call it from one thread."""
        context, plan = self._scan = self._scan or wide_scan(self._folder / "columns.parquet")
        for _ in range(SCANS):
            list(context.execute(plan, 0))


def wide_scan(path: Path) -> tuple[Any, Any]:
    """A session and its plan, each execution of which makes one thread release its memory."""
    from datafusion import SessionConfig, SessionContext

    # pa.array would import pandas.
    value = pa.Array.from_buffers(
        pa.binary(CHUNK_BYTES), 1, [None, pa.py_buffer(bytes(CHUNK_BYTES))]
    )
    table = pa.Table.from_arrays([value] * COLUMNS, [str(number) for number in range(COLUMNS)])
    pq.write_table(table, path, compression="none", use_dictionary=False, write_statistics=False)
    stealing = {"datafusion.execution.enable_file_stream_work_stealing": "false"}
    context = SessionContext(SessionConfig(stealing))  # with it, a plan can run only once
    return context, context.read_parquet(str(path)).execution_plan()
