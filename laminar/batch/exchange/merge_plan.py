"""Decides whether the outputs of a stage are merged, and how. Pure.

Invariant: the number of pieces that are written, described and fetched follows the bytes of a job,
and not its tasks times its partitions. A *piece* is the part of one output that one task reads,
which Spark calls a shuffle block.

The tasks of a large stage sort their rows only into a few wide *ranges* of partitions. Once a
*bundle* of consecutive tasks has finished, each thread of its worker sorts one *band* of those
ranges by partition::

                      ranges                                   partitions
    task 0    │ a │ b │ c │ d │
    task 1    │ a │ b │ c │ d │   ──▶   merge of band a, b:  │0│1│2│3│4│5│
    task 2    │ a │ b │ c │ d │         merge of band c, d:  │6│7│8│9│10│11│

Bundles and bands never change, so a merge that runs again gives the same rows in the same order.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from laminar.batch.scheduling.task_sizes import split_evenly
from laminar.hosting.cores import WorkerSize

UNMERGED_READERS_MAX: Final = 512
"""A stage with at most this many reading tasks is not merged. An output of 128 MiB then has pieces
of 256 KiB, and fetching those costs less than sorting and storing all rows again."""

UNMERGED_PIECES_MAX: Final = 1 << 18
"""A stage with at most this many pieces is not merged, however small the pieces are."""

PIECE_BYTES: Final = 512 << 10
"""The target for the bytes that a bundle has for each reader."""

PIECE_BYTES_MIN: Final = 128 << 10
"""Pieces may shrink to this size if that keeps each bundle on one worker."""

BUNDLE_TASKS_MIN: Final = 8
BUNDLE_TASKS_MAX: Final = 512
BUNDLE_WORKERS_MAX: Final = 4
"""A bundle spans at most this many workers, unless it needs more to reach ``BUNDLE_TASKS_MIN``."""

PARALLEL_BUNDLES: Final = 16
"""Small pieces are no reason to have fewer bundles than workers, up to this many, because the
fixed cost of a reading task exceeds the cost of so few pieces."""

RANGES_MAX: Final = 512
RANGE_SHARE: Final = 2 / 3
"""The expected size of a range in a bundle, as a share of the window, because ranges vary."""

WINDOW_BYTES_MAX: Final = 64 << 20
WINDOWS_IN_MEMORY: Final = 16
"""A *window* is the rows that a merge sorts at once, which it copies twice to do so. This many
windows fit in the memory of one thread."""


class Ranging(NamedTuple):
    """How a task of a merged stage places its rows: partition ``p`` is in range ``p // width``."""

    partitions: int
    width: int

    @property
    def ranges(self) -> int:
        """The number of ranges."""
        return math.ceil(self.partitions / self.width)

    def partitions_of(self, ranges: range) -> range:
        """The partitions in consecutive ``ranges``."""
        stop = min(self.partitions, ranges.stop * self.width)
        return range(ranges.start * self.width, stop)


class MergePlan(NamedTuple):
    """The layout of a merged stage, which has a merge task for each bundle and band."""

    ranging: Ranging
    bundles: list[range]
    """The writing tasks in each bundle."""
    bands: list[range]
    """The ranges in each band."""
    window_bytes: int


def plan_merge(
    tasks: int, size_bytes: int, partitions: int, readers: int, cluster: WorkerSize
) -> MergePlan | None:
    """The plan for ``tasks`` that write about ``size_bytes`` together; None for a small stage."""
    has_small_pieces = readers > UNMERGED_READERS_MAX and tasks * readers > UNMERGED_PIECES_MAX
    if tasks < BUNDLE_TASKS_MIN or not has_small_pieces:
        return None
    bundle_count = _bundle_count(tasks, size_bytes / readers, cluster.workers)
    bundle_bytes = size_bytes / bundle_count
    thread_bytes = cluster.memory_limit_bytes // cluster.threads
    window_bytes = min(WINDOW_BYTES_MAX, thread_bytes // WINDOWS_IN_MEMORY)

    # Each range of a bundle should fit in a window, and each thread should get a range.
    ranges_to_fit_window = math.ceil(bundle_bytes / (RANGE_SHARE * window_bytes))
    range_count = min(RANGES_MAX, max(cluster.threads, ranges_to_fit_window))
    ranging = Ranging(partitions, width=math.ceil(partitions / range_count))
    band_count = min(cluster.threads, ranging.ranges)
    return MergePlan(
        ranging,
        bundles=split_evenly(tasks, bundle_count),
        bands=split_evenly(ranging.ranges, band_count),
        window_bytes=window_bytes,
    )


def _bundle_count(tasks: int, reader_bytes: float, workers: int) -> int:
    """The number of bundles. Each reader fetches its ``reader_bytes`` as one piece per bundle."""
    ideal_count = max(reader_bytes / PIECE_BYTES, tasks / BUNDLE_TASKS_MAX)
    if ideal_count >= workers:
        bundles_per_worker = round(ideal_count / workers)
        count = workers * bundles_per_worker
    else:
        # Accept smaller pieces, to get closer to one bundle per worker.
        acceptable_count = max(
            ideal_count,
            reader_bytes / PIECE_BYTES_MIN,
            workers / BUNDLE_WORKERS_MAX,
            PARALLEL_BUNDLES,
        )
        count = min(workers, math.ceil(acceptable_count))
    return min(count, tasks // BUNDLE_TASKS_MIN)
