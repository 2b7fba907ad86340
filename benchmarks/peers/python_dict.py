"""A dict of Python, pickled as a whole."""

from __future__ import annotations

import os
import pickle
import time
from pathlib import Path

import pyarrow as pa

from benchmarks.child import Link
from benchmarks.peers.running_sums import run_workload


class _Sums:
    def __init__(self, folder: str) -> None:
        self._file = Path(folder, "sums.pickle")
        self._sums: dict[int, int] = {}

    def add(self, batch: pa.RecordBatch) -> None:
        sums = self._sums
        for key, value in zip(batch["key"].to_pylist(), batch["value"].to_pylist(), strict=True):
            sums[key] = sums.get(key, 0) + value

    def store(self) -> tuple[float, int]:
        started = time.monotonic()
        content = pickle.dumps(self._sums, pickle.HIGHEST_PROTOCOL)
        pause = time.monotonic() - started
        with self._file.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        return pause, len(content)

    def restore(self, key: int) -> int:
        sums: dict[int, int] = pickle.loads(self._file.read_bytes())
        return sums[key]


def totals(link: Link, *, keys: int, batches: int, folder: str) -> None:
    """Keep running sums."""
    run_workload(link, _Sums(folder), keys, batches)
