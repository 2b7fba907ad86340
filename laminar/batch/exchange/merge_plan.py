"""Decides whether the outputs of a stage are merged, and how. Pure.

Invariant: the number of pieces that are written, described and fetched follows the bytes of a job,
and not its tasks times its partitions.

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

from laminar.batch.scheduling.task_sizes import evenly
from laminar.hosting.cores import WorkerSize

UNMERGED_READERS_MAX: Final = 512
"""With so many reading tasks, an output of 128 MiB has pieces of 256 KiB. Fetching those costs less
than sorting and storing all rows again."""

UNMERGED_PIECES_MAX: Final = 1 << 18
"""A stage with no more pieces is small, whatever their size."""

PIECE_BYTES: Final = 512 << 10
PIECE_BYTES_MIN: Final = 128 << 10
"""What a bundle should have for each reader, and what is enough if that keeps it on one worker."""

BUNDLE_TASKS_MIN: Final = 8
BUNDLE_TASKS_MAX: Final = 512
BUNDLE_WORKERS_MAX: Final = 4
"""Beyond its minimum, a bundle has the tasks of at most so many workers."""

PARALLEL_BUNDLES: Final = 16
"""With up to so many workers, each has a bundle: a reader's own cost exceeds that of its pieces."""

RANGES_MAX: Final = 512
RANGE_SHARE: Final = 2 / 3
"""The expected size of a range in a bundle, as a share of the window, because ranges vary."""

WINDOW_BYTES_MAX: Final = 64 << 20
WINDOWS_IN_MEMORY: Final = 16
"""A merge sorts this fraction of its thread's memory at once, and copies it twice to do so."""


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
        return range(ranges.start * self.width, min(self.partitions, ranges.stop * self.width))


class MergePlan(NamedTuple):
    """There is a merging task for each bundle and band."""

    ranging: Ranging
    bundles: list[range]
    bands: list[range]
    window_bytes: int


def plan_merge(
    tasks: int, size_bytes: int, partitions: int, readers: int, cluster: WorkerSize
) -> MergePlan | None:
    """The plan for ``tasks`` that write about ``size_bytes`` together; None for a small stage."""
    has_small_pieces = readers > UNMERGED_READERS_MAX and tasks * readers > UNMERGED_PIECES_MAX
    if tasks < BUNDLE_TASKS_MIN or not has_small_pieces:
        return None
    bundles = _bundle_count(tasks, size_bytes / readers, cluster.workers)
    thread_bytes = cluster.memory_limit_bytes // cluster.threads
    window_bytes = min(WINDOW_BYTES_MAX, thread_bytes // WINDOWS_IN_MEMORY)
    fitting = math.ceil(size_bytes / bundles / (RANGE_SHARE * window_bytes))
    ranges = min(RANGES_MAX, max(cluster.threads, fitting))
    ranging = Ranging(partitions, math.ceil(partitions / ranges))
    bands = evenly(ranging.ranges, min(cluster.threads, ranging.ranges))
    return MergePlan(ranging, evenly(tasks, bundles), bands, window_bytes)


def _bundle_count(tasks: int, reader_bytes: float, workers: int) -> int:
    """Each reader gets a piece of its ``reader_bytes`` from every bundle."""
    wanted = max(reader_bytes / PIECE_BYTES, tasks / BUNDLE_TASKS_MAX)
    if wanted >= workers:
        count = workers * round(wanted / workers)
    else:
        enough = max(wanted, reader_bytes / PIECE_BYTES_MIN, workers / BUNDLE_WORKERS_MAX)
        count = min(workers, max(math.ceil(enough), PARALLEL_BUNDLES))
    return min(count, tasks // BUNDLE_TASKS_MIN)
