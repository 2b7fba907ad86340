"""The size of the handles that a scheduler keeps for a large shuffle."""

from __future__ import annotations

import pickle
import tracemalloc
from collections.abc import Iterator
from functools import cache, partial

import numpy as np

import laminar
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.fabric.rows import check_delivery, numbered
from benchmarks.settings import Settings

OUTPUTS = 1000
PARTITIONS = 10_000
HOT_ROWS = {"even": 0, "skewed": 1 << 17}
CEILING_MB = 100
IN_MEMORY = "MB in memory"
METHOD = f"""\
A handle stores its counts in the narrowest integer type that holds the largest. The even output has
10 rows of 64 bytes in each partition. The skewed one has {HOT_ROWS["skewed"]:,} more in one
partition, which gives the largest handle for partitions below 4 GiB. One real handle is unpickled
{OUTPUTS:,} times, as a scheduler receives them, and `tracemalloc` measures the result. The pickled
size is the sum of the separate pickles. A reader's share is `select` of one partition."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Sizes do not vary, so there is one trial."""
    group = [
        Contestant.from_trial(f"{what}, {shape}", partial(_trial, rows, selected), ours=True)
        for what, selected in {"all handles": False, "one reader's share": True}.items()
        for shape, rows in HOT_ROWS.items()
    ]
    yield Contest(
        title=f"Handles of {OUTPUTS:,} outputs with {PARTITIONS:,} partitions",
        unit="MB pickled",
        higher_is_better=False,
        groups=[group],
        ceilings={None: CEILING_MB, IN_MEMORY: CEILING_MB},
        repeats=1,
        warm_ups=0,
    )


@cache
def _handle(hot_rows: int) -> laminar.ShuffleOutput:
    numbers = np.pad(np.arange(10 * PARTITIONS) % PARTITIONS, (0, hot_rows))
    with laminar.connect(laminar.NodeConfig("worker-0001")) as node:
        rows = numbered(0, len(numbers))
        return node.write_shuffle("rows", rows, partitions=PARTITIONS, partition=numbers)


def _trial(hot_rows: int, selected: bool) -> Sample:
    handle = _handle(hot_rows).select(0) if selected else _handle(hot_rows)
    pickled = pickle.dumps(handle)
    tracemalloc.start()
    try:
        handles = [pickle.loads(pickled) for _ in range(OUTPUTS)]
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    check_delivery(OUTPUTS * handle.rows, sum(each.rows for each in handles))
    return Sample(OUTPUTS * len(pickled) / 1e6, {IN_MEMORY: allocated / 1e6})
