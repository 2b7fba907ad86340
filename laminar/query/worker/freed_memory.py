"""Makes DataFusion's allocator release the Parquet data that scans have finished with.

DataFusion reads each column chunk in a thread of a pool, and frees it in another. Its allocator,
mimalloc, notices that only at every hundredth allocation of the reading thread, so each of these
threads keeps up to a hundred column chunks. DataFusion exposes neither the allocator nor the pool.
What it can be made to do is read a file with more than a hundred columns.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any, Final, NoReturn

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.allocators import release_freed_memory
from laminar.io.memory_budget import MIB
from laminar.repartition.worker.process_memory import rss_bytes

POLL_INTERVAL_S: Final = 0.02
GROWTH_BYTES: Final = 16 * MIB
"""Memory is released again once the process has grown by this much."""

COLUMNS: Final = 101
CHUNK_BYTES: Final = 1024
"""mimalloc counts only larger allocations."""
SCANS: Final = 8
"""Each reaches one thread, and the threads take turns."""


def release_above(limit_bytes: int, folder: Path) -> NoReturn:
    """Release freed memory whenever the process grows beyond ``limit_bytes``."""
    scan, lowest = None, 0
    while True:
        time.sleep(POLL_INTERVAL_S)
        lowest = min(lowest, size := rss_bytes())
        if size > max(limit_bytes, lowest + GROWTH_BYTES):
            release_freed_memory()  # DataFusion cannot reuse what the other allocators keep
            context, plan = scan = scan or wide_scan(folder / "columns.parquet")
            for _ in range(SCANS):
                list(context.execute(plan, 0))
            lowest = rss_bytes()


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
