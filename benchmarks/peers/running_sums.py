"""The running-sum workload that every state backend runs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import cycle, islice
from typing import Any, Protocol

import numpy as np
import pyarrow as pa

from benchmarks.child import Link
from benchmarks.process import ChildError

ROWS = 65_536
DISTINCT_BATCHES = 16
WARM = 10


class Sums(Protocol):
    """Keeps a sum for each key."""

    def add(self, batch: pa.RecordBatch) -> None:
        """Add ``value`` to the sum of ``key``, for each row."""

    def store(self) -> tuple[float, int]:
        """Checkpoint the changes; returns the pause in seconds, and the bytes written."""

    def restore(self, key: int) -> int:
        """Reload the state, as after a crash; returns the sum of ``key``."""


def run_workload(link: Link, sums: Sums, keys: int, batches: int) -> None:
    """Fill ``sums``, time ``batches``, then a full checkpoint and one with 1 % of keys changed."""
    rng = np.random.default_rng(1)
    distinct = [rng.integers(0, keys, ROWS) for _ in range(DISTINCT_BATCHES)]
    few = rng.choice(keys, keys // 100, replace=False)
    run = [*islice(cycle(distinct), WARM + batches)]
    all_keys = [np.arange(start, min(start + ROWS, keys)) for start in range(0, keys, ROWS)]
    for batch in _batches([*all_keys, *run[:WARM]]):
        sums.add(batch)
    timed = [*_batches(distinct)]
    started = time.monotonic()
    for number in range(WARM, WARM + batches):
        sums.add(timed[number % DISTINCT_BATCHES])
    seconds = time.monotonic() - started
    _, whole = sums.store()
    for batch in _batches([few]):
        sums.add(batch)
    pause, changed = sums.store()
    started = time.monotonic()
    found = sums.restore(keys - 1)
    notes = {
        "pause, ms": pause * 1000,
        "checkpoint size, %": 100 * changed / whole,
        "restore, s": time.monotonic() - started,
    }
    expected = sum(int(np.count_nonzero(part == keys - 1)) for part in [*all_keys, *run, few])
    if found != expected * _value(keys - 1):
        raise ChildError(f"the sum of the last key is {found}")
    link.report(rows=batches * ROWS, seconds=seconds, notes=notes)


def _batches(keys: list[Any]) -> Iterator[pa.RecordBatch]:
    for part in keys:
        yield pa.record_batch({"key": part, "value": _value(part)})


def _value(keys: Any) -> Any:
    return keys % 100
