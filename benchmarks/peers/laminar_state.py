"""Laminar's keyed state."""

from __future__ import annotations

import time
from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.child import Link
from benchmarks.peers.running_sums import run_workload
from laminar import KeyedState, open_store
from laminar.state.snapshot import ChunkRef

VNODES = 256


class _Sums:
    def __init__(self, folder: str) -> None:
        self._store = open_store(folder)
        self._state = KeyedState(["key"])
        self._state.expect(pa.schema([("key", pa.int64()), ("total", pa.int64())]))
        self._chunks: Sequence[ChunkRef] = ()

    def add(self, batch: pa.RecordBatch) -> None:
        new = pa.table(batch).group_by("key", use_threads=False).aggregate([("value", "sum")])
        old = self._state.get(new)
        total = pc.add(pc.fill_null(old["total"], 0), new["value_sum"])
        self._state.put(pa.table({"key": new["key"], "total": total}))

    def store(self) -> tuple[float, int]:
        started = time.monotonic()
        captured = self._state.capture()
        pause = time.monotonic() - started
        before = set(self._chunks)
        self._chunks = captured.write(self._store, f"sums/{started}")
        return pause, sum(chunk.bytes for chunk in set(self._chunks) - before)

    def restore(self, key: int) -> int:
        state = KeyedState(["key"])
        state.restore([(self._chunks, range(VNODES), VNODES)], self._store)
        found: int = state.get(pa.table({"key": [key]}))["total"][0].as_py()
        return found


def totals(link: Link, *, keys: int, batches: int, folder: str) -> None:
    """Keep running sums."""
    run_workload(link, _Sums(folder), keys, batches)
