"""The batches and messages that every contestant sends: the same for all."""

from __future__ import annotations

from functools import cache
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from benchmarks.errors import ChildError

DISTINCT_BATCHES = 32
SMALL_MESSAGE_BYTES = 32


def stream_batches(rows: int) -> list[pa.RecordBatch]:
    """A few batches of int64, two float64 and a short string: about 36 bytes a row."""
    random = np.random.default_rng(7)
    return [
        pa.record_batch(
            {
                "key": random.integers(0, 1 << 40, rows),
                "price": random.random(rows),
                "weight": random.random(rows),
                "tag": [f"tag-{number:04d}" for number in random.integers(0, 10_000, rows)],
            }
        )
        for _ in range(DISTINCT_BATCHES)
    ]


def check_last(sent: list[pa.RecordBatch], count: int, received: pa.RecordBatch) -> None:
    """Require that ``received`` ends like the last of ``count`` batches cycled from ``sent``."""
    expected = sent[(count - 1) % len(sent)]
    rows = min(len(expected), len(received))  # a transport may merge or split batches
    if not received[-rows:].equals(expected[-rows:]):
        raise ChildError(f"batch {count} differs from the one that was sent")


@cache
def stream_bytes(rows: int) -> int:
    """What one batch of :func:`stream_batches` holds, in bytes."""
    return stream_batches(rows)[0].nbytes


def small_batches(count: int = 1024) -> list[pa.RecordBatch]:
    """Record batches of one column of four int64: 32 bytes each."""
    return [
        pa.record_batch({"value": pa.array(range(number, number + 4))}) for number in range(count)
    ]


def runs(vnodes: npt.NDArray[np.integer[Any]]) -> list[tuple[int, int, int]]:
    """The maximal runs of equal vnodes: ``[(vnode, start, stop), …]`` in row order."""
    if len(vnodes) == 0:
        return []
    starts = np.append(0, np.flatnonzero(vnodes[1:] != vnodes[:-1]) + 1)
    stops = np.append(starts[1:], len(vnodes))
    return list(zip(vnodes[starts].tolist(), starts.tolist(), stops.tolist(), strict=True))
