"""RocksDB, through rocksdict: the backend for large state in Flink and others."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from rocksdict import Checkpoint, Options, Rdict, WriteBatch, WriteOptions

from benchmarks.child import Link
from benchmarks.peers.running_sums import run_workload

CACHE_MIB = 2048
"""A block cache that holds the whole state, as the other contestants do."""

ZERO = bytes(8)


class _Sums:
    def __init__(self, folder: str) -> None:
        self._folder = Path(folder)
        self._database = _open(self._folder / "database")
        without_log = WriteOptions()
        without_log.disable_wal = True  # checkpoints are what makes it durable
        self._database.set_write_options(without_log)
        self._checkpoints: list[Path] = []

    def add(self, batch: pa.RecordBatch) -> None:
        new = pa.table(batch).group_by("key", use_threads=False).aggregate([("value", "sum")])
        new = new.sort_by("key")  # lookups and inserts are twice as fast in key order
        keys = _encoded(new["key"].to_numpy())
        old = np.frombuffer(b"".join([it or ZERO for it in self._database.get(keys)]), ">i8")
        writes = WriteBatch(raw_mode=True)
        for key, value in zip(keys, _encoded(old + new["value_sum"].to_numpy()), strict=True):
            writes.put(key, value)
        self._database.write(writes)

    def store(self) -> tuple[float, int]:
        checkpoint = self._folder / f"checkpoint-{len(self._checkpoints)}"
        started = time.monotonic()
        self._database.flush()
        Checkpoint(self._database).create_checkpoint(str(checkpoint))
        pause = time.monotonic() - started
        known = {file.stat().st_ino for each in self._checkpoints for file in each.iterdir()}
        self._checkpoints.append(checkpoint)
        files = [file.stat() for file in checkpoint.iterdir()]
        return pause, sum(file.st_size for file in files if file.st_ino not in known)

    def restore(self, key: int) -> int:
        return int.from_bytes(_open(self._checkpoints[-1])[key.to_bytes(8)], signed=True)


def _open(folder: Path) -> Rdict:
    options = Options(raw_mode=True)  # RocksDB's own comparator, and no conversion of values
    options.optimize_for_point_lookup(CACHE_MIB)  # Bloom filters and a hash index
    return Rdict(str(folder), options)


def _encoded(numbers: Any) -> Any:
    return numbers.astype(">i8").view("V8").tolist()


def totals(link: Link, *, keys: int, batches: int, folder: str) -> None:
    """Keep running sums."""
    run_workload(link, _Sums(folder), keys, batches)
